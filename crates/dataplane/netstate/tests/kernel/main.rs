//! Rows against the real kernel. Each test has network namespaces of its own.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    reason = "a panic is how a test fails"
)]

mod bridge;
mod common;
mod compare;
mod conntrack_lookup;
mod esp;
mod foreign_links;
mod host_settings;
mod local_routes;
mod macvlan_ipvlan;
mod nexthops;
mod nftables;
mod overlay;
mod path_mtu;
mod reply_routing;
mod socket_balancing;
mod tun;
mod tunnels;
mod unreachable;
