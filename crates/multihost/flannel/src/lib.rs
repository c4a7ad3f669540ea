//! Leases each host a subnet for its containers, and routes packets between them. Does the work of `flanneld`, and shares a
//! cluster with it.
//!
//! ```text
//!   etcd        ◄─► store (choice, own_lease) ─┐            ┌─► env: subnet.env ─► an engine, or cni
//!                                              ├─► agent ───┼─► host (peers, firewall) ─► rows ─► netstate
//!   Kubernetes  ◄─► kubernetes ────────────────┘            └─► paths: path MTUs and NIC offloads
//! ```
//!
//! A peer is another host. `state` is what these parts share, and what `pontoon doctor` and the metrics show. `discovery` tells
//! an engine on this host which senders its firewall has to accept. The keys and values in etcd, the annotations of nodes, the
//! names of devices and the files are flannel's.
//!
//! `network` is the whole of `pontoon subnet`: an agent for each network, with its files, and the
//! `server` of health checks and metrics. `reachability` decides whether the agent is ready.
//!
//! Invariant: an agent that cannot use its configuration, its node or its interface has changed
//! nothing. `dry_run` takes the same steps up to there, and then only compares.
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
mod dry_run;
mod env;
mod error;
mod firewall;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
mod host;
mod identity;
mod interfaces;
mod iptables;
mod json;
mod key;
mod kubernetes;
mod lease;
mod marks;
mod network;
mod own_lease;
mod paths;
mod peer_probe;
mod peers;
mod pool;
mod reachability;
mod roaming;
mod rows;
mod server;
mod settings;
mod state;
mod store;
mod underlay;

pub use agent::Agent;
pub use config::NetworkConfig;
pub use discovery::{Discovery, Senders};
pub use dry_run::{Difference, dry_run};
pub use env::{DEFAULT_FILE, EngineSettings};
pub use error::Error;
pub use identity::Identity;
pub use interfaces::InterfaceRules;
pub use kubernetes::KubernetesSettings;
pub use network::{Network, run_networks};
pub use rows::{Firewall, PublicAddresses};
pub use server::{serve_socket, socket_beside};
pub use settings::{IptablesSettings, Settings, Source};
pub use state::{AgentState, PeerStatus, Status};
