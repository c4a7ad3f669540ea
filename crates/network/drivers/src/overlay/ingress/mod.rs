//! The routing mesh: a published port of a service is open on every node.
//!
//! ```text
//!   client ──► node:8080 ──► docker_gwbridge ──► ingress sandbox:8080 ──► ingress network ──► task:8080, then its own port
//! ```
//! Each node has an ingress sandbox, a namespace on both networks (`ingress-sbox` in Docker). It picks a task for every new
//! connection and translates the destination (DNAT). Connection tracking remembers the choice, so a change of the service does
//! not affect open connections. The task's own namespace translates again, to the port that the task listens on.
//!
//! Nobody translates the source, so tasks see the client's address. [`masquerade`] lists the exceptions. Answers go back
//! through the same ingress sandbox, which undoes its translation: see [`return_path`].
//!
//! Tasks on the node that was asked get their share of the connections from the host itself (`bridge/firewall/local_tasks.rs`).
//!
//! Tasks that want a PROXY protocol header get their connections from a relay: see [`proxy_protocol`].

mod balancing;
mod masquerade;
mod proxy_protocol;
mod published_port;
mod return_path;
mod sandbox;
mod task;

pub use published_port::rows as port_rows;
pub use sandbox::{relayed_client_rows, rows as ingress_sandbox_rows};
pub use task::{direct_rows as direct_task_rows, overlapping_client_rows, rows as task_rows};
