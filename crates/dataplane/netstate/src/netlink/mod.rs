//! Netlink: the message format, sockets for requests, and sockets for notifications. It knows nothing about rows.

mod monitor;
mod socket;
pub mod wire;

pub use monitor::Monitor;
pub use socket::{Nack, Protocol, Reply, Socket, netns_cookie};
