//! Announces this host's endpoints while its daemon is away, so that other hosts keep them, and learns of theirs.
//!
//! ```text
//!   daemon                                   pontoon-standin
//!   StandIn ── endpoints and a role ──────►  waits
//!   (ends)                                   plays the role: gossips, or holds a store's lease
//!   StandIn::relieve, of the next daemon ─►  waits again
//! ```
//!
//! To other hosts, each change looks like a quick restart of the daemon. A host that fails takes
//! the process along, so they notice that as soon as they would otherwise.
//!
//! This crate does not know the roles: `peer-gossip` and `kv-networks` have them.
//!
//! `feed` passes the news of other hosts to this host's network controller. That runs in a child process
//! (`follower`), or in a daemon that has started and cannot join its cluster yet.
#![forbid(unsafe_code)]

mod feed;
pub mod follower;
mod known;
mod orders;
mod process;
mod supervisor;

pub use process::{Host, serve};
pub use supervisor::StandIn;
