//! One IPIP tunnel to all other hosts: the gateway of a route says which.

use std::net::IpAddr;

use ipnet::IpNet;
use netstate::{LinkKind, Row};

use super::device::{device_address, link};
use crate::underlay::Underlay;

pub(super) const DEVICE: &str = "flannel.ipip";

pub(super) fn own_rows(underlay: &Underlay, subnet: IpNet, mtu: u32) -> Vec<Row> {
    let Some(IpAddr::V4(local)) = underlay.address(false) else {
        return Vec::new();
    };
    vec![
        Row::Link(link(DEVICE, LinkKind::Ipip { local }, mtu)),
        device_address(DEVICE, subnet),
    ]
}
