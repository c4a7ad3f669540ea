//! Offers the networks of a mesh to Docker's own daemon, as the network and IPAM driver `pontoon-mesh`.
//!
//! ```text
//!   dockerd ── plugin calls ──► dispatch ──► networks · addresses ──► mesh
//!      ▲                                └──► endpoints ─────────────► cnm: a sandbox that borrows Docker's namespace
//!      └────── public API ───── follow ────► identity ──────────────►      its names and labels
//! ```
//!
//! Docker gets an interface from `Join`, but no gateway. So it adds
//! `docker_gwbridge` for the default route and published ports.
//!
//! Invariant: a container starts without Docker's API, which is silent until dockerd has started its containers.
//! It needs other hosts only for addresses that this one does not own.
//!
//! Invariant: Docker's API is not polled, because a request makes systemd start a dockerd that the user has stopped.

#![forbid(unsafe_code)]

mod addresses;
mod commands;
mod dispatch;
mod docker;
mod driver;
mod endpoints;
mod follow;
mod identity;
mod networks;

pub use driver::{Config, Driver, NAME};
