//! The public handle. It combines the operations in `network`, `sandbox`, `service` and `plugin`.

mod attach;
mod borrowed;
mod closed_ports;
mod connect;
mod control_plane;
mod create_network;
mod diagnosis;
mod drift;
mod encryption;
mod expose;
mod flow_names;
mod gateway_bridge;
mod host_networks;
mod host_side;
mod host_tunnel;
mod ingress;
mod load;
mod metrics;
mod names;
mod paths;
mod peer_exchange;
mod peers;
mod policy_filter;
mod policy_labels;
mod queries;
mod remove_network;
mod restore;
mod retry;
mod row_locks;
mod sandbox;
mod self_managed;
mod start;
mod traffic;
mod transition;
mod tunnels;

pub use attach::AttachRequest;
pub use borrowed::{Description, Handover};
pub use connect::ConnectRequest;
pub use drift::{drift, hold_healing};
pub use expose::{Exposed, Exposure};
pub use host_networks::overlap_warning;
pub use metrics::{Interface, Metrics};
pub use netstate::Traffic;
pub use sandbox::SandboxInfo;

pub use crate::context::Controller;
