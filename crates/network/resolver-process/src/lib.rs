//! Runs the containers' resolvers in a process of their own, so that names are answered while the daemon is stopped.
//!
//! ```text
//!   daemon                                           pontoon-dns
//!   cnm ── Names ──► Supervisor ── what changed ──►  Running ──► a dns::Resolver in each sandbox
//! ```
//! The process starts with the first resolver and ends with the last. In an upgrade its successor takes over the same sockets,
//! and it answers the queries that it has read already, so that none is lost.
//!
//! It remembers each sandbox's lookups of outside names (`lookups.rs`), and applies the rules of
//! policies about these names (`gates.rs`).
//!
//! This crate does not answer queries (`dns`), and does not decide which names exist (`cnm`).
#![forbid(unsafe_code)]

mod gates;
mod lookups;
mod process;
mod running;
mod sockets;
mod supervisor;
mod update;

pub use process::serve;
pub use running::Running;
pub use supervisor::Supervisor;
pub use update::Parts;
