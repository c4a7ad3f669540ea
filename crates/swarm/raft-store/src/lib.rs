//! The managers' replicated store: SwarmKit's objects, in a Raft log that Docker's managers share.
//!
//! ```text
//!   update(f) ─► Tx on a State ─► InternalRaftRequest ─► Raft core ─► log (redb, encrypted, one fsync)
//!                                                         │    ▲
//!                                                         │    └── messages of other managers
//!                                                         ▼ committed
//!   view() ◄────────── State (immutable maps) ◄── State::apply ──► watch(): Commit
//! ```
//!
//! * A [`State`] contains all objects at one version. States share their unchanged parts, so cloning one is free, and the cost of
//!   [`State::diff`] depends on the number of changes.
//! * A [`Tx`] records changes made to a `State`, and [`State::apply`] replays them. Neither does I/O, so simulations without Raft
//!   use the same two functions.
//! * Entries, snapshots and the rules by which they are applied are SwarmKit's: every manager, Docker's too, gets the same objects.
//! * Only the leader writes, one transaction at a time. Every manager can [`Store::read`].
//! * [`Store::open_external`] keeps the log in etcd, Consul or ZooKeeper instead, without Raft: see the module `external`.
//! * The Raft core is the crate `raft`, a port of the one in Docker's managers. Only `replica` and `log` know it.
//!
//! What it does not do: validate objects (`swarm::control` does), or connect to other managers (`swarm::manager` does).
//!
//! # Managers agree on a change
//!
//! 1. `store/mod.rs`: [`Store::update`] passes the transaction to the Raft thread (`runner.rs`).
//! 2. `replica/` appends it to the log (`storage/`), and `swarm` sends it to the other managers.
//! 3. Once a quorum has it on disk, each manager applies it (`state.rs`).
//!
//! With an external store, `external/manager/` writes the entry there, and the others follow it.
#![forbid(unsafe_code)]

mod applied;
mod docker;
mod error;
mod external;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
mod key;
pub mod limits;
mod log;
mod message;
mod object;
mod objects;
mod openraft;
mod replica;
mod runner;
mod settings;
#[doc(hidden)]
pub mod simulation;
mod state;
mod status;
mod storage;
mod store;
mod transfer;
mod tx;

pub use error::Error;
pub use external::{External, Member};
pub use key::Key;
pub use message::{MemberChange, Message};
pub use object::{Change, Kind, Object};
pub use objects::{Id, Objects};
pub use state::{Commit, State};
pub use status::Status;
pub use store::{Start, Store};
pub use transfer::LogCopy;
pub use tx::Tx;
