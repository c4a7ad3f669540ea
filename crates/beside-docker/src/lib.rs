//! Offers the networks of a mesh to Docker's own daemon, as the network and IPAM driver `pontoon-mesh`.
//!
//! ```text
//!   dockerd ── plugin calls ──► dispatch ─┐              ┌─► answers
//!   dockerd ── events ────────► follow ───┼─► machine ───┤
//!   the mesh's networks, the time ────────┤   (no I/O)   └─► jobs ──► Docker's API, the mesh, files, and cnm,
//!                                         └──── outcomes ◄────┘       whose sandboxes borrow Docker's namespaces
//! ```
//!
//! `driver` holds the machine behind one lock, and runs its jobs side by side. While the service is away, systemd
//! answers Docker (`packaging/host/pontoon-mesh-absent@.service`).
//!
//! Docker gets an interface from `Join`, but no gateway. So it adds
//! `docker_gwbridge` for the default route and published ports.
//!
//! Invariant: every call is answered in time, even if a job hangs. Docker would wait for ever.
//!
//! Invariant: a container starts without Docker's API, which is silent until dockerd has started its containers.
//! It needs other hosts only for addresses that this one does not own.
//!
//! Invariant: Docker's API is not polled, because a request makes systemd start a dockerd that the user has stopped.

#![forbid(unsafe_code)]

mod commands;
mod container;
mod dispatch;
mod docker;
mod driver;
mod follow;
mod images;
mod jobs;
mod labels;
mod leave;
mod machine;
mod names;
mod records;

pub use commands::Findings;
pub use docker::name_of;
pub use driver::{Config, Driver};
pub use leave::Departure;
pub use records::NAME;
