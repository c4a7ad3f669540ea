//! Overlay networks without a swarm: hosts share them by a key-value store (`--cluster-store`).
//!
//! ```text
//!   cnm ── ControlPlane ──► control_plane ──► catalog        all networks, with their subnets and VNIs
//!    │                            └─────────► addresses      chooses one for a container, and reserves it
//!    └──── PeerExchange ──► exchange ───────► endpoints      where a container is, and what it is called
//!                           member ─────────► hosts          who is present
//!                             └ lease: endpoints and hosts go when their host is gone
//! ```
//!
//! | key below the store's prefix | value | stays |
//! |---|---|---|
//! | `networks/all` | all networks by id | until the network is removed |
//! | `addresses/<network>/<address>` | host and container | until the container leaves the network |
//! | `hosts/<name>` | the host's id and address | as long as the host is there |
//! | `endpoints/<network>/<endpoint>` | tunnel address, MAC address, names | as long as host and endpoint are there |
//!
//! While the store is down, hosts keep what they know, so packets and names go on working. What has to write to the store
//! fails at once.
//!
//! While the daemon is away, `away.rs` keeps the host's records under a lease of another process.
//!
//! # A container joins a network
//!
//! 1. `control_plane.rs`: `attach` reserves its address (`reservations.rs`), and `cnm` connects it.
//! 2. `publisher.rs` writes the endpoint to the store.
//! 3. On the other hosts, `follow_network` in `exchange.rs` passes it to `cnm`.
//!
//! # What it does not do
//!
//! It does not speak the protocols of stores (`kv`), does not move packets (`drivers`, `netstate`), and cannot share networks
//! with Docker's engines, which use other keys.
#![forbid(unsafe_code)]

mod addresses;
mod away;
mod catalog;
mod config;
mod control_plane;
mod errors;
mod exchange;
mod hosts;
mod member;
mod publisher;
mod reservations;
mod shared;
#[cfg(test)]
mod tests;

pub use away::stand_in;
pub use config::{Options, parse_options};
pub use hosts::Host;
pub use member::Member;
pub use shared::{Config, Status};
