//! Manages the kernel's network state: callers declare what should exist, and this crate makes it so and keeps it so.
//!
//! ```text
//!  owner ── set(rows) ──► Desired ── changes ──► apply ──► rtnetlink, nftables, sysctls, eBPF maps
//!                            ▲                                │
//!                            │ compare and repair:            ▼
//!                            │ on a timer, and after ◄──── kernel
//!                            │ a notification
//! ```
//!
//! A [`Row`] describes one kernel object: a namespace, link, address, route, nftables rule and so on. Rows belong to an
//! owner, such as `endpoint/<id>`. An owner always declares all its rows at once with [`NetState::set`]; the difference to
//! the former ones is applied as a whole or not at all.
//!
//! The crate also repairs what others change, adopts existing objects after a restart of the daemon, and removes leftovers.
//! It is the only crate that uses netlink and enters network namespaces.
//!
//! # What it does not do
//!
//! It makes no decisions: names, addresses and policies come from the callers. It does not remove
//! what others created, except as the next section says. To recognise its own objects, it marks
//! them: links have an alias, addresses, routes and neighbours a protocol number, rules a comment,
//! nftables tables a name prefix, and named namespaces a directory of their own. Each user of the
//! crate (the daemon, `pontoon plugin`, `pontoon subnet`) has its own mark. Two daemons would have
//! the same one, so only one runs in a network namespace.
//!
//! # What it does to other programs' tables, links and routes
//!
//! * [`NetState::keep_host_firewall`] keeps the chain `DOCKER-USER` in iptables' table `filter`,
//!   and a jump to it in `FORWARD`. If `FORWARD` drops by default, it also keeps `PONTOON-FORWARD`,
//!   which accepts our bridges. It puts the bridges into firewalld's zone `docker` or `trusted`.
//! * [`clear_host_firewall`] undoes that. `DOCKER-USER` stays if it has rules. So do the zone and the
//!   policy that firewalld gets for direct routing.
//! * [`remove_docker_leftovers`] deletes the iptables chains and rules, nftables tables, links and
//!   namespaces of a dockerd that has ended. [`release_docker_bridges`] deletes only its unused
//!   bridges and their rules.
//! * [`NetState::take_over_link`] and [`NetState::own_routes_to`] let rows replace another
//!   program's link or routes. [`NetState::remove_foreign`] deletes its addresses or tables.
//!
//! Invariant: the reconciler's thread runs no other program and waits for none. `iptables` and
//! `firewall-cmd` run on other threads, with a deadline.
//!
//! # Why it has its own netlink code
//!
//! The crate speaks rtnetlink, nftables, conntrack, XFRM and generic netlink over one small blocking
//! socket type, which is opened inside a namespace and sends many messages in one system call.
//! `netlink-packet-route` covers only the first of these, and the usual nftables crate runs `nft`.
//! Rows are converted straight to messages and back, so a library's types would be a third form in
//! between. The tests check the messages against the kernel. The price: `nft` cannot load every rule
//! that it lists from our tables.
//!
//! # From `set` to a netlink message
//!
//! 1. `handle.rs`: [`NetState::set`] sends the rows to the reconciler's thread.
//! 2. `reconciler/mod.rs`: `Reconciler::set` computes the changes and applies them, or undoes them after an error.
//! 3. `apply/sequence.rs`: the order in which the kinds of rows are changed.
//! 4. `apply/entries.rs` (or `links.rs`, `nftables.rs`, …): collects the messages of a namespace and checks the answers.
//! 5. `rtnetlink/route.rs` (or `address.rs`, `link.rs`, …): builds the message.
//!
//! # Somebody deletes a rule or route of ours
//!
//! 1. `reconciler/events.rs` gets the kernel's notification.
//! 2. `reconciler/heal.rs` compares the namespace with its rows (`drift.rs`, `nftables/diff.rs`).
//! 3. `apply/` restores what is missing.

mod announcement;
mod apply;
mod bpf;
mod bridge_subnets;
mod challenge;
mod conntrack;
mod desired;
mod docker_leftovers;
mod drift;
mod error;
pub mod ethtool;
mod features;
pub mod frame;
mod handle;
mod host_firewall;
mod host_interfaces;
mod interface;
mod kernel;
mod localnet;
mod namespaces;
mod neighbour_cache;
mod netlink;
mod netns;
mod nftables;
mod observe;
mod open_connections;
mod outside_routes;
mod own_address;
mod path_mtu;
mod preview;
mod reconciler;
mod relay_probes;
mod rendezvous;
mod report;
mod route_lookup;
mod row;
mod rtnetlink;
mod service_flows;
mod sock_diag;
pub mod socket;
mod stranger_probe;
mod sysctl;
mod tun;
mod unmanaged_route;
mod wireguard;
mod xfrm;

pub use announcement::announce_for;
pub use bpf::device_filter::{Instruction, attach_device_filter};
pub use bpf::{
    NOTE_LINK_MARK, NameGrant, RECEIVE_AGAIN_MARK, ResolvedAddresses, SPOOFED_MAC_MARK,
    TUN_OFFLOAD_MARK, attach_tun_offload,
};
pub use bridge_subnets::bridges_holding;
pub use conntrack::delete::ConntrackFilter;
pub use conntrack::lookup::{ADMITTED_LABEL, ConntrackLookup};
pub use desired::OwnerRows;
pub use docker_leftovers::{docker_leftovers, release_docker_bridges, remove_docker_leftovers};
pub use error::Error;
pub use features::{Feature, missing_features, missing_modules};
pub use handle::{Config, NetState};
pub use host_firewall::{HostFirewall, clear_host_firewall, has_input_firewall, iptables};
pub use host_interfaces::{HostAddress, HostInterface, default_route_links, host_interfaces};
pub use interface::{KernelNetwork, run_in};
pub use localnet::LOOPBACK_REPLY_MARK;
pub use neighbour_cache::flush_neighbours;
pub use netlink::netns_cookie;
pub use netns::{borrow_netns, move_into, run_in_netns};
pub use nftables::forward_filters::{HostFilters, dropping_forward_chains};
pub use nftables::input_firewall::InputFirewall;
pub use nftables::owned::OwnedTable;
pub use nftables::trace::Trace;
pub use outside_routes::{Exit, OutsideRoute, OutsideRoutes};
pub use own_address::{ADDRESS_CHECK, address_change, has_address};
pub use path_mtu::flush_path_mtus;
pub use preview::{host_tables, preview};
pub use relay_probes::RELAY_PROBES;
pub use rendezvous::assign_slots;
pub use report::{
    Comparison, Difference, FastPathUse, Fault, FoundLink, PROBE_TOS, RecentTraffic, SeenFlow,
    SeenFlows, Stats, Traffic,
};
pub use route_lookup::{ChosenRoute, route_to};
pub use row::{
    BalancePolicy, BridgePort, EspKey, EspPolicy, FilterMode, FilteredEndpoint, IpvlanFlag,
    IpvlanMode, Link, LinkKind, Mac, MacvlanMode, Nexthop, NexthopGroup, Ns, Parent, PolicyFilter,
    Ports, Proof, Route, Row, SecretKey, VethPeer, VxlanMode, WireGuard, WireGuardPeer, nft,
};
pub use service_flows::{GoneAddresses, TASK_TABLE, docker_macs, routed_flows};
pub use sock_diag::{Clients, tcp_clients};
pub use stranger_probe::{ProbedHook, Prober, RELAYED_CLIENTS, StrangerProbe, Uplink};
pub use sysctl::{read as read_sysctl, write as write_sysctl};
pub use unmanaged_route::add_unmanaged_route;
pub use xfrm::{EspCounters, esp_counters, has_esp};
