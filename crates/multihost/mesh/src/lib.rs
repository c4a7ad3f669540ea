//! A mesh: hosts that share networks with neither managers nor a store. `pontoon daemon --mesh=HOST` joins one.
//!
//! ```text
//!   docker network create · docker run --network                         pontoon mesh ls · rm
//!                │                                                            │
//!          control_plane ──────────► node ◄── maintenance                   mesh
//!                                    │  │
//!          member (no I/O) ◄─────────┘  └──► connections ◄── TLS on TCP 6783 ──► other hosts
//!          │ records: hosts, networks
//!          └ ring: who owns which addresses
//!
//!          data_path ──► crate `tunnel` ◄─── ESP on UDP 6783, direct or relayed ────► other hosts
//!                         mesh0, with an address for each host: 240.67.x.y
//!                           └ above it, as in a swarm: VXLAN, and gossip for peers and names
//! ```
//!
//! * **All hosts know all hosts and networks.** These records are a CRDT (`records`): hosts send each
//!   other what the other one lacks, after both have proved the password (`handshake`).
//! * **The tunnel is a swarm's.** It gets the public keys from the records, and agrees on packet keys itself.
//! * **Each host gives out its own addresses only.** A new network's addresses are divided among the hosts that are connected. A
//!   host that needs more asks others for some of theirs (`ring`, `member`). So no address is given out twice, however the hosts
//!   are separated.
//! * **Everything else sees a flat network**: each host has an address in the tunnel that it keeps when its own address changes.
//! * **A host loses its identity** if it has been removed, if others know a later record of it than it has told (`member`), or if its
//!   data is from another machine (`machine`). It joins as a new one only after somebody has acted (`absence`).
//!
//! Invariant: what a host has told others is on its disk.
//!
//! Invariant: the addresses of a removed host are only taken over when every other host has agreed.
//!
//! # Where to start reading
//!
//! * **A new network**: `control_plane.rs` asks the connected host with the lowest id (`answers.rs`), then `change` in `node.rs`, which writes it to the disk
//!   before `connections.rs` tells the others.
//! * **A container's address**: `attach` in `control_plane.rs`, then `search.rs` and `allocate` in `member.rs`. If
//!   none is free, `ask` in `connections.rs` reaches `give` in another host's `member.rs`.
//!
//! # What it does not do
//!
//! This crate does not encrypt or relay packets (`tunnel` does), and does not know containers (`cnm` does).
#![forbid(unsafe_code)]

mod absence;
mod address;
mod answers;
mod check;
mod connection;
mod connections;
mod control_plane;
mod data_path;
mod device;
mod extensible;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
mod handshake;
mod known;
mod local;
mod machine;
mod maintenance;
mod member;
mod mesh;
mod new_network;
mod node;
mod offsets;
mod password;
mod records;
mod reports;
mod ring;
mod running;
mod search;
mod secret;
#[cfg(test)]
mod simulation;
mod state_file;
#[cfg(test)]
mod tests;

pub use address::PORT;
pub use local::{Containers, Inventory};
pub use mesh::{Config, Mesh};
pub use password::check_password_file;
