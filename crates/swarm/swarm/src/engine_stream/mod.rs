//! Lets managers reach the Engine API of each node.
//!
//! A node connects to port 2377 of every manager with its certificate, and chooses this protocol by
//! ALPN. The connection carries HTTP/2 with the roles swapped: the manager opens streams, and each
//! stream is one connection to the node's API.
//!
//! So it passes NAT and needs no leader. It shares no TCP connection with heartbeats, and a client
//! that stops reading holds up only its own stream.

mod manager;
mod node;
mod pipe;

use swarm_wire::pb;

pub(crate) use self::manager::Engines;
pub(crate) use self::node::offer;
pub use self::node::{Asker, Connections};
pub use self::pipe::Stream;

/// Whether a node offers its API. `None` for Docker's nodes.
pub fn is_offered(node: &pb::Node) -> Option<bool> {
    crate::labels::MANAGER_ACCESS.get(&node.description)
}
