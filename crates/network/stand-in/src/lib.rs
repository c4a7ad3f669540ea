//! Announces this host's endpoints while its daemon is away, so that other hosts keep them.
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
//! This crate does not know the roles: `peer-gossip` and `kv-networks` have them. The process
//! learns nothing of other hosts' endpoints, and changes nothing in the kernel.
#![forbid(unsafe_code)]

mod orders;
mod process;
mod supervisor;

pub use process::serve;
pub use supervisor::StandIn;
