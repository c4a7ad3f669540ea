//! Serves Docker's Engine API over HTTP.
//!
//! ```text
//!  docker CLI · compose · SDKs
//!        │ HTTP/1.1 (unix socket, TCP, TLS)
//!  ┌─────▼──────┐  accepts connections, notices when a client leaves          connection
//!  │  serve()   │  takes /v1.NN off the path, adds Docker's headers           middleware, version
//!  │            │  one handler per route: parameters, a call, JSON or a stream routes::*
//!  └─────┬──────┘  attach, exec: the connection becomes the process's streams  hijack, framing, detach
//!        ▼
//!  engine (containers, images, volumes) · cnm (networks) · swarm-node (swarm)
//! ```
//!
//! This crate only does what HTTP and clients of different API versions need: parameters, status codes, stream formats, defaults of
//! older versions. The crates below decide what a request means. Requests for what Pontoon lacks
//! (such as checkpoints) fail with status 501 and a message that says so.

#![forbid(unsafe_code)]

mod authorization;
mod backend;
mod body;
mod client;
mod connection;
mod cut_streams;
mod deploys;
mod detach;
mod drain;
mod events;
mod framing;
mod hijack;
mod metrics;
mod middleware;
mod params;
mod remote;
mod reply;
mod routes;
mod routing;
mod serve;
pub mod system;
#[cfg(test)]
mod testing;
mod tls;
mod version;
mod websocket;
mod whole_swarm;
mod without_engine;

pub use backend::Backend;
pub use metrics::{serve_metrics, serve_network_metrics};
pub use remote::ManagerListener;
pub use remote::manager_client;
pub use serve::{Scope, serve};
pub use system::SystemInfo;
pub use tls::TlsListener;
pub use version::{MAX_VERSION, MIN_VERSION};
pub use without_engine::WithoutEngine;
