//! Swarm mode: managers keep the swarm's objects and decide what runs where, agents run it. Compatible with SwarmKit, so managers
//! and agents may be Docker's.
//!
//! ```text
//!  docker service create …
//!     │
//!  Control ─► store ◄──── every manager: a replica of the store, and the gRPC server on port 2377      (`manager`)
//!               ▲
//!               └──────── the leader: creates tasks, gives them addresses, assigns them to nodes,      (`leader`)
//!               ▲         issues certificates, notices when a node is down
//!               │ gRPC over TLS: session, heartbeats, assignments, task states
//!               ▼
//!             agent ────► `Executor` and `TaskController` (crate `swarm-node`) run the tasks           (`agent`)
//! ```
//!
//! What it does not do: run containers, configure networks in the kernel, or gossip.
//!
//! # A call to a manager
//!
//! 1. `manager/connections.rs` limits the connections to port 2377.
//! 2. `manager/gate.rs` checks forwarder, origin and blacklist, and `replica/access.rs` the role.
//! 3. `manager/leadership.rs` forwards to the leader what only it can answer.
//! 4. `leader/control_service/` changes the store, which takes a quorum of the managers.
#![forbid(unsafe_code)]

pub mod agent;
mod allocator;
pub mod anywhere;
pub mod ca;
mod certificate;
mod constraint;
pub mod control;
pub mod devices;
pub mod engine_stream;
mod ext;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
pub mod homes;
pub mod id;
pub mod images;
pub mod labels;
mod leader;
mod limits;
pub mod manager;
pub mod network_keys;
mod orchestrator;
mod pass;
pub mod plugins;
pub mod records;
mod replica;
mod rpc;
pub mod schedule;
mod scheduler;
pub mod task_budget;
pub mod template;
#[cfg(test)]
mod testing;
mod tls;
pub mod versions;

pub use allocator::host_networks;
pub use ext::{REQUESTED_DRIVER_LABEL, holds_network, service_networks, task_name};
pub use orchestrator::{
    Outcome, Run, Survey, assess_leaving, conditions, is_up_to_date, last_run, outcome,
    written_folders,
};
pub use scheduler::standalone;
