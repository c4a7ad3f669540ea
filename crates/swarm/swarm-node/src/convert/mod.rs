//! Converts the swarm's objects between the JSON of the Engine API and SwarmKit's protobuf messages.
//!
//! Each object has a pair of functions: `x_json(&pb::X) -> swarm::X` and `x_pb(swarm::X) -> pb::X`. [`enums`] has the names of
//! the enumerations' values.

mod cluster;
mod common;
mod container;
mod defaults;
mod enums;
mod network;
mod node;
mod privileges;
mod resources;
mod secret;
mod service;
mod task;

pub use cluster::{cluster_info, cluster_json, cluster_spec_pb};
pub use container::container_spec_json;
pub use defaults::insert_defaults;
pub use enums::{NODE_AVAILABILITY, NODE_STATE, Names, PROTOCOL, TASK_STATE};
pub use network::{inspect_json, is_placeholder, network_spec_pb, swarm_network};
pub use node::{node_json, node_spec_pb};
pub use privileges::security_options;
pub use resources::{generic_environment, generic_pb, generic_resources};
pub use secret::{config_json, config_spec_pb, secret_json, secret_spec_pb};
pub use service::{ports_json, service_json, service_spec_pb, service_status_json};
pub use task::task_json;
