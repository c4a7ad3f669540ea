//! Lets containers' packets pass the host's own firewall, as Docker does.
//!
//! A drop in any nftables table is final, so our own table cannot do that. The other tables belong to
//! `iptables` and firewalld, and are changed through their programs: no rows describe them. What has to
//! pass follows from the rows, though: the bridges in one of our sets. Our table still filters their packets.
//!
//! These programs can hang, so a thread of their own runs them (`worker`). The reconciler only
//! tells that thread what is wanted (`keeper`).

mod firewalld;
pub mod iptables;
mod keeper;
mod own_rules;
mod worker;

use std::collections::BTreeSet;
use std::io;

use subprocess::firewall::Iptables;

use crate::netlink::{Protocol, Socket};
use crate::nftables::input_filters;

pub use keeper::HostFirewall;
pub(crate) use keeper::{Keeper, PendingUpdate};

/// Removes what a daemon has put into the host's firewall. Rules in `DOCKER-USER` stay. So do
/// firewalld's zone and policy, which have no effect without bridges.
pub fn clear_host_firewall() -> io::Result<()> {
    for program in Iptables::BOTH {
        iptables::clear(program)?;
        if let Some(legacy) = program.hidden_legacy() {
            iptables::clear(legacy)?;
        }
    }
    if crate::nftables::read::host_tables()?
        .iter()
        .any(firewalld::is_table)
    {
        // Docker refuses to start if one of its bridges is in another zone than its own.
        firewalld::keep(&BTreeSet::new(), is_bridge_name)?;
    }
    Ok(())
}

/// Whether other programs than `own` have input rules that may drop a connection, in the caller's network namespace.
pub fn has_input_firewall(own: &str) -> io::Result<bool> {
    let mut socket = Socket::open(Protocol::Netfilter)?;
    let mut filters = input_filters::read(&mut socket, own).map_err(|nack| nack.errno)?;
    for (program, v6) in [(Iptables::V4, false), (Iptables::V6, true)] {
        if program.has_legacy_filter() {
            let listing = program.hidden_legacy().unwrap_or(program).list("filter")?;
            filters.merge(&own_rules::input_filters(&listing.unwrap_or_default(), v6));
        }
    }
    Ok(filters.ipv4.is_some() || filters.ipv6.is_some())
}

/// Whether Docker gives a bridge such a name.
pub fn is_bridge_name(name: &str) -> bool {
    let is_id = |id: &str| id.len() == 12 && id.bytes().all(|c| c.is_ascii_hexdigit());
    matches!(name, "docker0" | "docker_gwbridge") || name.strip_prefix("br-").is_some_and(is_id)
}
