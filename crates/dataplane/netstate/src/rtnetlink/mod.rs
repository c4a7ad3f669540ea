//! rtnetlink: converts rows to messages and the kernel's messages to rows.
//!
//! `link` handles network interfaces. Everything else (addresses, routes, neighbours, forwarding entries, nexthops, policy
//! rules) is called an entry; `entry` picks the right module for each. `filter` is for BPF programs.

pub mod address;
mod common;
pub mod entry;
pub mod filter;
pub mod link;
pub mod link_match;
pub mod neighbour;
pub mod nexthop;
pub mod route;
pub mod rule;

pub use common::ObservedEntry;
