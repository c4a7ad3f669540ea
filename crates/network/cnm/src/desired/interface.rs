use netstate::{Ns, Row};

use crate::model::{Endpoint, interface_options};

/// Rows of the interface's options: sysctls and link-local addresses.
pub(super) fn interface_rows(endpoint: &Endpoint, ns: &Ns) -> Vec<Row> {
    if endpoint.ifname.is_empty() {
        return Vec::new();
    }
    let sysctl = |[before, after, value]: [&str; 3]| Row::Sysctl {
        ns: ns.clone(),
        // Dots in the interface's name are kept.
        key: format!(
            "{}/{}/{}",
            before.replace('.', "/"),
            endpoint.ifname,
            after.replace('.', "/")
        ),
        value: value.to_owned(),
    };
    let sysctls = interface_options::interface_sysctls(&endpoint.settings);
    let mut rows: Vec<Row> = sysctls.map(sysctl).collect();
    let addresses = interface_options::link_local_addresses(&endpoint.settings);
    rows.extend(addresses.map(|address| Row::Address {
        ns: ns.clone(),
        link: endpoint.ifname.clone(),
        address,
    }));
    rows.extend(disable_ipv6(endpoint, ns, &rows));
    rows
}

/// Disables IPv6 on an interface without an IPv6 address, unless the user's `options` want it. Otherwise the interface would
/// get a link-local address, by which others on the network could reach the container past all rules for IPv4.
fn disable_ipv6(endpoint: &Endpoint, ns: &Ns, options: &[Row]) -> Option<Row> {
    let key = format!("net/ipv6/conf/{}/disable_ipv6", endpoint.ifname);
    let wants_ipv6 = |row: &Row| match row {
        Row::Address { address, .. } => address.addr().is_ipv6(),
        Row::Sysctl { key: other, .. } => *other == key,
        _ => false,
    };
    (endpoint.ipv6.is_none() && !options.iter().any(wants_ipv6)).then(|| Row::Sysctl {
        ns: ns.clone(),
        key,
        value: "1".into(),
    })
}
