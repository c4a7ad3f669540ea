//! Keeps this node's VTEP and gossip where the swarm's switch wants them: on the host, or in the
//! tunnel between all nodes.
//!
//! ```text
//!   host                             anywhere                          ov-<network>
//!   UDP, TCP ◄── tunnel process ──►  mesh0 ◄─┬─► VXLAN socket ◄──────► vxlan0
//!                                            └─► gossip's sockets
//! ```
//!
//! The device is the only way out of its namespace. So whatever is missing or fails, nothing is
//! sent or accepted in the clear. The host's firewall sees only the tunnel's own packets, and other
//! nodes do not reach the host's ports through it.
//!
//! | file | job |
//! |---|---|
//! | `follow.rs` | applies the directory: the tunnel, then the VTEP, then gossip |
//! | `host_tunnel.rs` | the namespace, the device and the process |
//! | `key.rs` | this node's private key |
//! | `vtep.rs` | the VTEPs of this node and of the others, on both sides of the switch |
//! | `manager_port.rs` | a manager's port, the only one of the host that the tunnel leads to |
//! | `reach.rs` | whether this node reaches any other, for the scheduler and for users |
//! | `paths.rs` | the path to each node, for users and managers |

mod follow;
mod host_tunnel;
mod key;
mod manager_port;
mod paths;
mod reach;
mod vtep;

pub use follow::Anywhere;
pub use key::Claim;
pub use manager_port::forward_manager_port;
pub use paths::{NodePath, Paths};
