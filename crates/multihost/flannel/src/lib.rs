//! Leases each host a subnet for its containers, and routes packets between them. Does the work of `flanneld`, and shares a
//! cluster with it.
//!
//! ```text
//!   etcd        ◄─► store (choice, own_lease) ─┐            ┌─► env: subnet.env ─► an engine, or cni
//!                                              ├─► agent ───┼─► peers ─► rows: routes, neighbours, devices ─► netstate
//!   Kubernetes  ◄─► kubernetes ────────────────┘            └─► paths: path MTUs and NIC offloads
//! ```
//!
//! A peer is another host. `state` is what these parts share, and what `pontoon doctor` and the metrics show. `discovery` tells
//! an engine on this host which senders its firewall has to accept. The keys and values in etcd, the annotations of nodes, the
//! names of devices and the files are flannel's.
//!
//! `network` is the whole of `pontoon subnet`: an agent for each network, with its files, its
//! `forward_rules`, and the `server` of health checks and metrics.
//!
//! # What it does not do
//!
//! It does not run containers or their bridge: the container engine gets its address range from `env`. It gives no names to
//! containers and does not separate them from each other. Like `flanneld`, it leaves it to the engine to enable IP forwarding:
//! only the engine knows which packets are containers'.
#![forbid(unsafe_code)]

mod agent;
mod choice;
mod cloud;
pub mod cni;
mod config;
mod discovery;
mod env;
mod error;
mod forward_rules;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
mod interfaces;
mod json;
mod key;
mod kubernetes;
mod lease;
mod network;
mod own_lease;
mod paths;
mod peers;
mod pool;
mod rows;
mod server;
mod state;
mod store;
mod underlay;

pub use agent::{Agent, Settings, Source};
pub use config::NetworkConfig;
pub use discovery::{Discovery, Senders};
pub use env::EngineSettings;
pub use error::Error;
pub use interfaces::InterfaceRules;
pub use kubernetes::KubernetesSettings;
pub use network::{Network, choose_mark, run_networks};
pub use rows::{Firewall, MARK, PublicAddresses};
pub use server::{serve_socket, socket_beside};
pub use state::{AgentState, PeerStatus, Status};
