//! Gossip between the nodes of a swarm or mesh on port 7946: who is alive, which node runs which container, and what the
//! containers are called. Speaks the protocols of memberlist and NetworkDB, so Docker's nodes and ours form one cluster.
//!
//! ```text
//!   set_entry, join_network … ──►┌────────────────────────────────────┐──► Event
//!                                │ agent::Agent                       │
//!   UDP 7946 ◄──────────────────►│   swim       which nodes are alive │
//!   TCP 7946 ◄──────────────────►│   networkdb  tables per network    │
//!                     runner     │   wire       encoding, encryption  │
//!                                └────────────────────────────────────┘
//! ```
//!
//! [`agent::Agent`] is a state machine without sockets, clock or randomness of its own (it gets a seed). So a hundred agents
//! form a deterministic cluster in one process: see `tests/simulation.rs`. [`Gossip`] runs an agent on a thread of its own.
//!
//! This crate does not interpret entries (`peer-gossip` does), store anything on disk, or distribute
//! keys (a swarm's dispatcher or a mesh does, see [`Gossip::set_keys`]).

#![forbid(unsafe_code)]

pub mod agent;
mod broadcast;
mod handle;
mod model;
mod networkdb;
pub mod records;
mod runner;
mod swim;
pub mod wire;

pub use handle::Gossip;
pub use model::{Config, Confirmations, Error, Event, Peer, Stats};
pub use networkdb::{Entries, Entry, Outbox, Share, entry_id};
