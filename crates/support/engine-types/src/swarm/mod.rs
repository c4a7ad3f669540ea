//! Swarm objects: nodes, services, tasks, networks, secrets, configs and the cluster.
//!
//! Durations are in nanoseconds. Enumerations are text; Docker's API reference lists the values.

mod cluster;
mod container_spec;
mod endpoint;
mod network_spec;
mod node;
mod object;
mod secret;
mod service;
mod task;

pub use cluster::*;
pub use container_spec::*;
pub use endpoint::*;
pub use network_spec::*;
pub use node::*;
pub use object::*;
pub use secret::*;
pub use service::*;
pub use task::*;
