//! Checks and reads the settings of an endpoint, in particular its static addresses.

use std::net::IpAddr;

use engine_types::address::Addr;
use engine_types::network::{EndpointIPAMConfig, EndpointSettings};
use engine_types::{Error, Result};
use ipnet::IpNet;

use crate::model::{Network, interface_options, is_predefined};

/// Returns what is wrong with the settings, one line each (moby's `validateEndpointSettings`). `network` is `None` if this host
/// does not know it yet.
pub(crate) fn faults(
    network: Option<&Network>,
    name: &str,
    settings: &EndpointSettings,
) -> Vec<String> {
    let mut faults: Vec<String> = interface_options::sysctl_fault(settings)
        .into_iter()
        .collect();
    // The networks `host` and `none` ignore it.
    if settings.mac_address.is_invalid() && !matches!(name, "host" | "none") {
        faults.push(format!("invalid MAC address: {}", settings.mac_address));
    }
    let Some(config) = &settings.ipam_config else {
        return faults;
    };
    let has_address = !config.ipv4_address.is_empty() || !config.ipv6_address.is_empty();
    if has_address && is_predefined(name) {
        faults.push("user specified IP address is supported on user defined networks only".into());
    }
    match (static_addresses(config), network) {
        (Err(error), _) => faults.push(error.message),
        (Ok(addresses), Some(network)) => {
            faults.extend(addresses.iter().filter_map(|ip| refusal(network, ip)));
        }
        (Ok(_), None) => {}
    }
    faults
}

/// Fails with one line for each fault, if there are any.
pub(crate) fn fail_if_any(faults: &[String]) -> Result<()> {
    if faults.is_empty() {
        return Ok(());
    }
    let faults = faults.join("\n");
    Err(Error::invalid(format!(
        "invalid endpoint settings:\n{faults}"
    )))
}

/// Returns why users cannot choose this address on the network.
fn refusal(network: &Network, address: &IpAddr) -> Option<String> {
    let inside = network.pool_of(address).is_some();
    (!inside).then(|| format!("no configured subnet or ip-range contain the IP address {address}"))
}

/// Settings that ask for these addresses.
pub(crate) fn with_addresses(addresses: impl IntoIterator<Item = IpNet>) -> EndpointIPAMConfig {
    let mut config = EndpointIPAMConfig::default();
    for address in addresses {
        match address.addr() {
            ip @ IpAddr::V4(_) => config.ipv4_address = ip.into(),
            ip @ IpAddr::V6(_) => config.ipv6_address = ip.into(),
        }
    }
    config
}

/// Reads the addresses that the settings ask for.
pub(crate) fn static_addresses(config: &EndpointIPAMConfig) -> Result<Vec<IpAddr>> {
    let mut link_local = config.link_local_ips.iter().flatten();
    if let Some(bad) = link_local.find(|ip| !ip.is_valid()) {
        return Err(Error::invalid(format!(
            "invalid link-local IP address: {bad}"
        )));
    }
    let read = |address: &Addr, family: &str, fits: fn(&IpAddr) -> bool| match address {
        Addr::Empty => Ok(None),
        Addr::Valid(ip) if fits(ip) => Ok(Some(*ip)),
        _ => Err(Error::invalid(format!(
            "invalid {family} address: {address}"
        ))),
    };
    let v4 = read(&config.ipv4_address, "IPv4", IpAddr::is_ipv4)?;
    let v6 = read(&config.ipv6_address, "IPv6", IpAddr::is_ipv6)?;
    Ok(v4.into_iter().chain(v6).collect())
}
