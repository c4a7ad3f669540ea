//! Snapshots of the rows that each driver returns. They need neither root nor a kernel.

mod bridge;
mod bridge_validation;
mod ingress;
mod macvlan_ipvlan;
mod overlay;

use std::collections::BTreeMap;
use std::net::IpAddr;

use cnm::driver::{Driver, Firewall, Host, PublishesPorts, SpansHosts};
use cnm::model::{Endpoint, Mapping, Network, Pool, Scope};
use engine_types::ErrorKind;
use netstate::{Mac, Ns, Row};
use peers::{ProxyHeader, RemoteEndpoint};

use crate::{Bridge, HostDriver, Null, Overlay};

fn ip(text: &str) -> IpAddr {
    text.parse().unwrap()
}

pub(crate) fn network(driver: &str, options: &[(&str, &str)]) -> Network {
    let options = options.iter().map(|(k, v)| (k.to_string(), v.to_string()));
    Network {
        id: "0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef".into(),
        name: "net".into(),
        driver: driver.into(),
        enable_ipv4: true,
        options: options.collect(),
        ..Network::default()
    }
}

fn pool(subnet: &str, gateway: &str, vni: Option<u32>) -> Pool {
    Pool {
        subnet: subnet.parse().unwrap(),
        range: None,
        gateway: Some(ip(gateway)),
        aux: BTreeMap::new(),
        vni,
        id: None,
    }
}

fn endpoint(ipv4: &str, ipv6: Option<&str>) -> Endpoint {
    Endpoint {
        id: "fedcba9876543210fedcba9876543210fedcba9876543210fedcba9876543210".into(),
        network: "net".into(),
        ifname: "eth0".into(),
        mac: Mac([0x02, 0x42, 10, 0, 0, 2]),
        ipv4: Some(ipv4.parse().unwrap()),
        ipv6: ipv6.map(|a| a.parse().unwrap()),
        settings: Default::default(),
        service: None,
        names: vec![],
        is_gateway: false,
        has_conntrack_zones: true,
        is_down: false,
        attached: false,
        joined: None,
    }
}

fn host() -> Host {
    Host {
        firewall: Firewall::default(),
        vtep: Some(ip("192.0.2.1")),
        tunnel_source: Some(ip("192.0.2.1")),
        vpn: None,
        vtep_ns: None,
        socket_balancing: true,
        fast_path: Err("off"),
        disabled_offload: None,
        kernel_esp: false,
        docker_esp: false,
        bridge_netfilter: false,
        egress_chains: true,
        bridge_chains: true,
        unsupported: netstate::nft::Unsupported::default(),
        port_relay: false,
        is_plugin: false,
        default_binding: ip("0.0.0.0"),
        ingress_binding: ip("0.0.0.0"),
    }
}

/// One row per line.
fn show(rows: &[Row]) -> String {
    let lines = rows.iter().map(|row| row.to_string());
    lines.collect::<Vec<_>>().join("\n")
}

fn sandbox() -> Ns {
    Ns::Named("sandbox".into())
}

fn ipv6_endpoint(address: &str, mac: Mac) -> Endpoint {
    Endpoint {
        mac,
        ipv4: None,
        ..endpoint("0.0.0.0/0", Some(address))
    }
}

#[test]
fn host_and_null_have_no_rows_and_one_network_each() {
    let net = network("host", &[]);
    let drivers: [&dyn Driver; 2] = [&HostDriver, &Null];
    for driver in drivers {
        assert!(driver.network_rows(&net, &host()).is_empty());
        let rows = driver.endpoint_rows(&net, &endpoint("10.0.0.2/24", None), &sandbox());
        assert!(rows.is_empty());
        driver.validate(&net, &[]).unwrap();
        let error = driver.validate(&net, &[&net]).unwrap_err();
        let expected = format!(
            "only one instance of {:?} network is allowed",
            driver.name()
        );
        assert_eq!(
            (error.kind, error.message),
            (ErrorKind::Forbidden, expected)
        );
    }
}
