//! The Container Network Model on this host: networks, sandboxes and endpoints.
//!
//! ```text
//!   engine, HTTP API, swarm-node
//!        │ create, inspect, sandbox_create, connect …        │ other hosts: PeerExchange
//!        ▼                                                   ▼
//!    controller ──► network · sandbox · service · plugin      operations, which do not know each other
//!        │                    │
//!        │                    ▼
//!        │                  state ──► desired ──► rows by owner ──► netstate
//!        │                    │         └── calls the drivers
//!        ▼                    ▼
//!      store                zones ──► resolvers
//! ```
//!
//! | directory or file | contains |
//! |---|---|
//! | `model` | plain data: networks, sandboxes, endpoints, ports, services |
//! | `driver.rs`, `plugin_interface.rs` | what network drivers and plugins have to implement |
//! | `control_plane.rs` | the interface to whatever manages networks that several hosts share |
//! | `state` | this host's state in memory, and queries that need no I/O |
//! | `desired` | the rows that follow from the state |
//! | `network`, `sandbox`, `service`, `plugin` | operations |
//! | `controller` | the public handle, which combines them |
//!
//! # A container joins a network
//!
//! 1. `controller/connect.rs`: [`Controller::connect`] finds the network, and lets its control plane allocate addresses.
//! 2. `controller/transition.rs`: replaces the sandbox by one with the new endpoint.
//! 3. `sandbox/endpoint.rs`: creates the endpoint with its addresses.
//! 4. `desired/sandbox.rs`: asks the driver for the endpoint's rows; the transition applies the difference.
//!
//! # Invariants
//!
//! * Locks are taken in the order that `locks.rs` lists.
//! * The lock of the state is held only for look-ups and allocation, never while something waits.
//! * Changes of one sandbox run one at a time; those of different sandboxes run in parallel.
//! * A network changes on the disk and in memory in one step, under its lock (`Context::commit_network`). The compiler checks
//!   it: see `store::StoredNetwork`. It does not change while a sandbox on it does.
//! * A failed change leaves nothing behind. What a crash leaves in the kernel is removed by [`Controller::restore`].
//! * A slow plugin delays only its own networks.
//!
//! # What it does not do
//!
//! It does not use netlink, run containers, or know the protocols between hosts.
#![forbid(unsafe_code)]

mod backlog;
mod config;
mod context;
mod control_plane;
mod controller;
mod desired;
pub mod driver;
mod encrypted_tunnel;
mod endpoint_settings;
mod events;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
mod host_name;
pub mod import;
mod ingress;
mod locks;
pub mod model;
mod name_policy;
mod network;
pub mod plugin;
mod plugin_interface;
mod policies;
pub mod ports;
mod replays;
mod resolv_conf;
mod resolver_client;
pub mod resolvers;
mod sandbox;
mod service;
mod state;
mod store;
mod systemd_resolved;
mod userland_proxy;
mod watching;
mod zone;

pub use config::{Config, DefaultBridge};
pub use control_plane::{ControlPlane, SharedNetwork, Subnet};
pub use controller::{
    AttachRequest, ConnectRequest, Controller, Description, Exposed, Exposure, Handover, Interface,
    Metrics, SandboxInfo, Traffic, drift, hold_healing, overlap_warning,
};
pub use desired::{move_to_table, redirect_rows};
pub use encrypted_tunnel::{EncryptedTunnel, TunnelDevice};
pub use events::NetworkEvent;
pub use host_name::host_name;
pub use locks::NetworkHold;
pub use network::default_bridge::check_config;
pub use network::host_subnets::routes;
pub use resolv_conf::lacks_nameserver;
pub use state::names::container_names;
pub use store::copy_state;
pub use userland_proxy::{
    HEADER_BITS, PortRelay, ProxyRelay, RELAY_SOURCES, RelayedPort, mark, mark_for, proxy_port,
    relay_source, relayed_address,
};

#[cfg(test)]
mod tests;
