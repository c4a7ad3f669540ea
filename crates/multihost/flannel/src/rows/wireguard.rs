//! An encrypted tunnel to every other host. In mode `separate` there is a device for each IP family, otherwise one for both.

use std::net::{IpAddr, Ipv6Addr, SocketAddr};

use ipnet::IpNet;
use netstate::{LinkKind, Ns, Route, Row, SecretKey, WireGuard as Device, WireGuardPeer};
use serde::Deserialize;
use serde_json::{Value, json};

use super::device::{device_address, link};
use crate::config::{NetworkConfig, WireGuard, WireGuardMode};
use crate::key::{self, KeyPair};
use crate::lease::{Attributes, Lease, PeerError, Subnets};

fn is_separate(options: &WireGuard) -> bool {
    options.mode == WireGuardMode::Separate
}

/// Name and port of the device for this IP family.
pub(super) fn device(options: &WireGuard, v6: bool) -> (&'static str, u16) {
    match v6 && is_separate(options) {
        false => ("flannel-wg", options.port),
        true => ("flannel-wg-v6", options.port_v6),
    }
}

/// What other hosts have to know.
pub(super) fn data(options: &WireGuard, key: &KeyPair, v6: bool) -> Value {
    json!({"PublicKey": key::to_text(&key.public), "Port": device(options, v6).1})
}

pub(super) fn own_rows(
    options: &WireGuard,
    key: &KeyPair,
    config: &NetworkConfig,
    own: Subnets,
    mtu: u32,
) -> Vec<Row> {
    let mut rows = Vec::new();
    for (pool, subnet) in config.pools().zip(own.iter()) {
        let (name, port) = device(options, subnet.addr().is_ipv6());
        rows.push(Row::Link(link(name, LinkKind::WireGuard, mtu)));
        rows.push(Row::WireGuard(Device {
            ns: Ns::Host,
            link: name.into(),
            port,
            private_key: key.private.clone(),
        }));
        rows.push(device_address(name, subnet));
        // All of the network, so that nothing leaves in the clear while a host's lease is unknown.
        rows.push(Row::Route(Route {
            ns: Ns::Host,
            dst: pool.network,
            via: None,
            link: name.into(),
            table: None,
            onlink: false,
        }));
    }
    rows
}

pub(super) fn peer_rows(
    options: &WireGuard,
    own: &Attributes,
    lease: &Lease,
) -> Result<Vec<Row>, PeerError> {
    let groups: Vec<Vec<IpNet>> = match is_separate(options) {
        true => lease.subnets.iter().map(|subnet| vec![subnet]).collect(),
        false => vec![lease.subnets.iter().collect()],
    };
    groups
        .into_iter()
        .map(|subnets| peer(options, own, &lease.attributes, subnets))
        .collect()
}

/// The peer for these subnets, which are behind the same device.
fn peer(
    options: &WireGuard,
    own: &Attributes,
    other: &Attributes,
    subnets: Vec<IpNet>,
) -> Result<Row, PeerError> {
    #[derive(Deserialize)]
    struct Data {
        publickey: String,
        #[serde(default)]
        port: u16,
    }
    let v6 = subnets.iter().all(|subnet| subnet.addr().is_ipv6());
    let (name, default_port) = device(options, v6);
    let data = if v6 { &other.data_v6 } else { &other.data };
    let data = Data::deserialize(data).map_err(|_| PeerError::Missing("WireGuard key"))?;
    let by_v6 = match options.mode {
        WireGuardMode::Separate => v6,
        WireGuardMode::Ipv4 => false,
        WireGuardMode::Ipv6 => true,
        WireGuardMode::Auto => prefers_ipv6(own, other),
    };
    let endpoint = other
        .public(by_v6)
        .ok_or(PeerError::Missing("public address"))?;
    let port = if data.port == 0 {
        default_port
    } else {
        data.port
    };
    Ok(Row::WireGuardPeer(WireGuardPeer {
        ns: Ns::Host,
        link: name.into(),
        public_key: key::parse(&data.publickey).ok_or(PeerError::Missing("valid WireGuard key"))?,
        shared_key: key::parse(&options.psk).map(SecretKey),
        endpoint: SocketAddr::new(endpoint, port),
        allowed: subnets.into_iter().collect(),
        keepalive: options.keepalive,
    }))
}

/// Whether only IPv6 is likely to work between two hosts.
fn prefers_ipv6(own: &Attributes, other: &Attributes) -> bool {
    let is_public = |address: Option<Ipv6Addr>| address.is_some_and(|ip| !ip.is_unique_local());
    match (own.public(false), other.public(false)) {
        (None, _) | (_, None) => true,
        (Some(_), Some(IpAddr::V4(ip))) if !ip.is_private() => false,
        _ => is_public(own.public_ipv6) && is_public(other.public_ipv6),
    }
}
