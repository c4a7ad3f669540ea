//! Finds other programs' bridges that have the subnet of one of ours.

use std::io;

use ipnet::IpNet;

use crate::netlink::{Protocol, Socket};
use crate::rtnetlink::{address, link};

/// `wanted` has links and their addresses. Returns each address that the host would route to
/// another bridge, with that bridge's name.
pub fn bridges_holding(wanted: &[(String, IpNet)]) -> io::Result<Vec<(IpNet, String)>> {
    let mut socket = Socket::open(Protocol::Route)?;
    let replies = socket.dump(address::dump()).map_err(|nack| nack.errno)?;
    let mut found = Vec::new();
    for (held, index) in replies
        .iter()
        .filter_map(|(_, body)| address::prefix_and_link(body))
    {
        for (name, own) in wanted {
            // The longer prefix wins, and of two equal ones the older.
            if !held.contains(&own.addr()) || held.prefix_len() < own.prefix_len() {
                continue;
            }
            let reply = socket
                .request(link::get_by_index(index))
                .map_err(|nack| nack.errno)?;
            // A bridge with a master is in a VRF, which has routes of its own.
            if let Some(other) = reply.and_then(|(_, body)| link::parse(&body))
                && other.kind == "bridge"
                && other.up
                && other.master == 0
                && other.name != *name
            {
                found.push((*own, other.name));
            }
        }
    }
    Ok(found)
}
