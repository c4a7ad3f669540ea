//! The network drivers: pure functions from networks and endpoints to rows of desired kernel state.
//!
//! ```text
//!             host or the network's namespace                     sandbox
//!   bridge    br-… ── veth… ───────────────────────────────────── eth0    and nftables table `pontoon` on the host
//!   overlay   vxlan0 ── br0 ── veth… ──────────────────────────── eth0    all but eth0 in a namespace ov-…
//!   macvlan   a link of the host, a VLAN on it, or none ───────── eth0    with a MAC of its own
//!   ipvlan    the same ────────────────────────────────────────── eth0    with the MAC of the host's link
//!   remote    a link that a plugin created, moved ──────────────► eth0
//!   host      nothing: the container is in the host's namespace
//!   null      nothing: the container only has a loopback interface
//! ```
//!
//! Nothing here does I/O, reads a clock or keeps state, so a driver's test is a snapshot of its rows. `cnm` allocates
//! addresses, names and host ports, and sets the default route and the resolver.
//!
//! # Where to start reading
//!
//! | subject | file |
//! |---|---|
//! | published ports (`-p 8080:80`): elements of nftables maps for DNAT | `bridge/published_ports.rs` |
//! | the host does not become a router | `bridge/firewall/transit.rs` |
//! | VXLAN between hosts, and who may send it | `overlay/links.rs`, `overlay/firewall.rs` |
//! | the eBPF fast path | `overlay/fast_path.rs` |
//! | load balancing of a service's virtual IP | `overlay/service_address.rs` |
//! | the routing mesh | `overlay/ingress/` |
#![forbid(unsafe_code)]

mod bridge;
mod host;
mod ipvlan;
mod macvlan;
mod nftables;
mod null;
mod options;
mod overlay;
mod parent;
mod remote;
mod rows;

use std::sync::Arc;

pub use bridge::{Bridge, Engine, flannel_rows, forwarding_restrictions, host_firewall};
pub use host::HostDriver;
pub use ipvlan::Ipvlan;
pub use macvlan::Macvlan;
pub use null::Null;
pub use overlay::Overlay;
pub use remote::Remote;

/// The built-in drivers.
pub fn all() -> Vec<Arc<dyn cnm::driver::Driver>> {
    vec![
        Arc::new(Bridge),
        Arc::new(HostDriver),
        Arc::new(Ipvlan),
        Arc::new(Macvlan),
        Arc::new(Null),
        Arc::new(Overlay),
    ]
}

#[cfg(test)]
mod tests;
