//! Checks the paths that tunnels take between hosts: their MTU, and whether NIC offloads work.
//!
//! ```text
//!   Tunnels ── nodes ──►  path_mtu   ── echo requests of different sizes ──►  other nodes
//!      ▲                     └─► the kernel's path MTU cache ──► "fragmentation needed" to senders in containers
//!      │
//!      ├─── ingress ───►  offload    ── UDP and TCP packets to a closed port ──►  other nodes
//!      │                     │
//!      └── report_path, disable_offload, report_offload
//! ```
//!
//! - [`follow_path_mtus`] measures the path MTU to each node. Where packets of full size are lost, senders in containers learn
//!   which size arrives, even if no router reports it.
//! - [`estimate_path_mtu`] measures one path once, for `pontoon doctor`.
//! - [`follow_offloads`] finds NICs whose checksum or segmentation offload (GSO) breaks tunnelled packets, and disables that
//!   offload on the tunnel devices.
//!
//! # What it does not do
//!
//! It does not know networks or containers: the network controller implements [`Tunnels`]. It does not change the MTU of a
//! link, because only the path to one node may be limited. It does not change the host's own network devices.
#![forbid(unsafe_code)]

mod echo_socket;
mod estimate;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
pub mod icmp;
mod ip;
mod mark;
mod offload;
mod path_mtu;
mod ping;
mod prober;
mod tunnels;

pub use estimate::estimate_path_mtu;
pub use mark::mark_as_probe;
pub use offload::follow_offloads;
pub use path_mtu::follow_path_mtus;
pub use ping::ping;
pub use tunnels::{Ingress, InnerPath, PathChange, Place, Tunnels};
