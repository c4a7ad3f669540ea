//! A VXLAN device that routes: one for each IP family, and three entries for each other host.
//!
//! ```text
//!   container ─► bridge ─► route 10.5.34.0/24 via 10.5.34.0 dev flannel.1
//!                            └─► neighbour 10.5.34.0 = MAC of the other host's device
//!                                  └─► forwarding entry: that MAC is behind 192.0.2.7
//! ```

use std::net::IpAddr;

use encodings::fnv;
use ipnet::IpNet;
use netstate::{Link, LinkKind, Mac, Ns, Row, VxlanMode};
use serde::Deserialize;
use serde_json::{Value, json};

use super::device::{device_address, link};
use super::routes::through_tunnel;
use crate::config::Vxlan;
use crate::lease::PeerError;
use crate::underlay::Underlay;

pub fn device(options: &Vxlan, v6: bool) -> String {
    let family = if v6 { "-v6" } else { "" };
    format!("flannel{family}.{}", options.vni)
}

/// Returns the length of the headers of Ethernet, VXLAN, UDP and IP.
pub(super) fn overhead(v6: bool) -> u32 {
    if v6 { 70 } else { 50 }
}

const OWN_MACS: [u8; 2] = [0x02, 0x66];

/// The MAC of a device that was `found` stays, since the other hosts know it. Ours follow from the host's public address, so they
/// stay the same whatever the host has lost.
pub(super) fn mac(public: IpAddr, found: Option<Mac>) -> Mac {
    if let Some(mac) = found.filter(|mac| !mac.0.starts_with(&OWN_MACS)) {
        return mac;
    }
    match public {
        IpAddr::V4(ip) => {
            let [a, b, c, d] = ip.octets();
            Mac([OWN_MACS[0], OWN_MACS[1], a, b, c, d])
        }
        IpAddr::V6(ip) => {
            // The lowest two bits of the first byte mark a unicast address that no manufacturer gave out.
            let hash = fnv::hash64(ip.octets());
            let [a, b, c, d, e, f, ..] = hash.to_be_bytes();
            Mac([a & 0xfc | 0x02, b, c, d, e, f])
        }
    }
}

/// What other hosts have to know.
pub(super) fn data(options: &Vxlan, mac: Mac) -> Value {
    json!({"VNI": options.vni, "VtepMAC": mac.to_string()})
}

pub(super) fn own_rows(options: &Vxlan, underlay: &Underlay, mac: Mac, subnet: IpNet) -> Vec<Row> {
    let v6 = subnet.addr().is_ipv6();
    let name = device(options, v6);
    let kind = LinkKind::Vxlan {
        vni: options.vni,
        port: options.port,
        local: underlay.address(v6),
        socket_ns: Ns::Host,
        mode: VxlanMode::Routed {
            learning: options.learning,
            gbp: options.gbp,
            // flanneld always binds its device, and so reaches no host behind another interface.
            lower: underlay.is_bypassed.then_some(underlay.index),
        },
    };
    // flanneld subtracts the headers of IPv4, and the kernel lowers that to what fits the interface.
    let wanted = options
        .mtu
        .unwrap_or(underlay.mtu)
        .saturating_sub(overhead(false));
    let mtu = wanted.min(underlay.mtu.saturating_sub(overhead(v6)));
    let link = Link {
        mac: Some(mac),
        ..link(&name, kind, mtu)
    };
    vec![Row::Link(link), device_address(&name, subnet)]
}

pub(super) fn peer_rows(
    options: &Vxlan,
    subnet: IpNet,
    public: IpAddr,
    data: &Value,
) -> Result<Vec<Row>, PeerError> {
    #[derive(Deserialize)]
    struct Data {
        vtepmac: String,
    }
    let data = Data::deserialize(data)
        .map_err(|_| PeerError::Missing("MAC address of its VXLAN device"))?;
    // With any other than a unicast address, the host would get frames that are not for it.
    let mac = Mac::parse(&data.vtepmac).filter(|mac| *mac != Mac::ANY && mac.0[0] & 1 == 0);
    let mac = mac.ok_or(PeerError::Missing("valid MAC address"))?;
    let device = device(options, subnet.addr().is_ipv6());
    Ok(vec![
        Row::Neighbour {
            ns: Ns::Host,
            link: device.clone(),
            ip: subnet.addr(),
            mac,
        },
        Row::Fdb {
            ns: Ns::Host,
            link: device.clone(),
            mac,
            dst: public,
        },
        through_tunnel(&device, subnet, subnet.addr()),
    ])
}
