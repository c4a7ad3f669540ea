//! Leases each host a subnet for its containers, and routes packets between them. Does the work of `flanneld`, and shares a
//! cluster with it.
//!
//! ```text
//!   etcd  config ──────────► config ─► choice: which subnet ─► lease ─┐
//!         subnets/<subnet> ◄─────────────────────────────────────────┘└─► env: options for the container engine
//!         subnets/<others> ─► agent ─► peers ─► rows: routes, neighbours, tunnel device ─► netstate
//! ```
//!
//! `agent`, `own_lease`, `peers` and `discovery` do the I/O; the other modules are functions of their
//! arguments. A peer is another host. `discovery` tells an engine on this host which senders its
//! firewall has to accept. The keys and values in etcd, the names of devices
//! and the files are flannel's.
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
mod config;
mod discovery;
mod env;
mod error;
pub mod fuzzing;
mod interfaces;
mod json;
mod key;
mod lease;
mod own_lease;
mod peers;
mod pool;
mod rows;
mod underlay;

pub use agent::{Agent, Settings};
pub use config::NetworkConfig;
pub use discovery::{Discovery, Senders};
pub use env::EngineSettings;
pub use error::Error;
pub use interfaces::InterfaceRules;
pub use rows::{Firewall, MARK, PublicAddresses};
