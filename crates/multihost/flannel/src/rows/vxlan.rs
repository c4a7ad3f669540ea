//! A VXLAN device that routes: one for each IP family, and three entries for each other host.
//!
//! ```text
//!   container ─► bridge ─► route 10.5.34.0/24 via 10.5.34.0 dev flannel.1
//!                            └─► neighbour 10.5.34.0 = MAC of the other host's device
//!                                  └─► forwarding entry: that MAC is behind 192.0.2.7
//! ```

use std::net::IpAddr;

use ipnet::IpNet;
use netstate::{Link, LinkKind, Mac, Ns, Row};
use serde::Deserialize;
use serde_json::{Value, json};

use super::device::{device_address, link};
use super::routes::through_tunnel;
use crate::config::Vxlan;
use crate::lease::PeerError;
use crate::underlay::Underlay;

/// Headers of Ethernet, VXLAN, UDP and IPv4. With IPv6, 20 more.
const OVERHEAD: u32 = 50;

fn device(options: &Vxlan, v6: bool) -> String {
    let family = if v6 { "-v6" } else { "" };
    format!("flannel{family}.{}", options.vni)
}

pub(super) fn mtu(options: &Vxlan, underlay: u32, v6: bool) -> u32 {
    let headers = OVERHEAD + if v6 { 20 } else { 0 };
    options.mtu.unwrap_or(underlay).saturating_sub(headers)
}

/// The device's MAC follows from the host's public address, so it stays the same whatever the host has lost.
fn mac(public: IpAddr) -> Mac {
    match public {
        IpAddr::V4(ip) => {
            let [a, b, c, d] = ip.octets();
            Mac([0x02, 0x66, a, b, c, d])
        }
        IpAddr::V6(ip) => {
            // FNV-1a. The lowest two bits of the first byte mark a unicast address that no manufacturer gave out.
            let hash = ip
                .octets()
                .iter()
                .fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
                    (hash ^ u64::from(*byte)).wrapping_mul(0x100_0000_01b3)
                });
            let [a, b, c, d, e, f, ..] = hash.to_be_bytes();
            Mac([a & 0xfc | 0x02, b, c, d, e, f])
        }
    }
}

/// What other hosts have to know.
pub(super) fn data(options: &Vxlan, public: IpAddr) -> Value {
    json!({"VNI": options.vni, "VtepMAC": mac(public).to_string()})
}

pub(super) fn own_rows(
    options: &Vxlan,
    underlay: &Underlay,
    public: IpAddr,
    subnet: IpNet,
    mtu: u32,
) -> Vec<Row> {
    let v6 = subnet.addr().is_ipv6();
    let name = device(options, v6);
    let kind = LinkKind::Vxlan {
        vni: options.vni,
        port: options.port,
        local: underlay.address(v6),
        socket_ns: Ns::Host,
    };
    let link = Link {
        mac: Some(mac(public)),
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
    let mac: Mac = Mac::parse(&data.vtepmac).ok_or(PeerError::Missing("valid MAC address"))?;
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
