//! This node's part in a swarm: connects the engine and networks of this host with the swarm's managers and with gossip.
//!
//! ```text
//!   docker swarm · service · node …          cnm: shared networks, local endpoints
//!            │                                    │                  │
//!     node, membership                       control_plane      peer_exchange
//!        api, convert                             │                  │
//!            └──────────► swarm ◄─────────────────┘                  ▼
//!                           │ tasks of this node                  gossip
//!                           ▼
//!                         tasks ──► engine (containers) · cnm (networks)
//! ```
//!
//! | module | contains |
//! |---|---|
//! | `node`, `membership`, `state_file` | [`Cluster`], and how this node starts, joins and leaves a swarm |
//! | `api`, `convert`, `events` | the swarm part of the Engine API: requests to the managers, and their objects as Docker's JSON |
//! | `discovery` | forms a swarm through a key-value store |
//! | `remote` | a manager's requests to the nodes' engines, the index of what they hold, and moves of new volumes |
//! | `tasks` | runs the tasks that the managers assign to this node |
//! | `data` | the volumes and folders of tasks on this node, and both ends of a move |
//! | `images` | carries images that no registry has from managers to nodes |
//! | `control_plane` | lets the managers create networks and allocate addresses for this host's containers |
//! | `encryption` | tells the processes that encrypt packets between nodes (`tunnel`) the swarm's keys and hosts |
//! | `anywhere` | keeps the VTEP and gossip on the host, or in the tunnel between all nodes |
//! | `peer_exchange` | exchanges endpoints and names with other nodes by gossip |
//!
//! # A container joins an attachable network
//!
//! 1. `control_plane.rs`: `attach` asks the leader, which creates a task with an address for it.
//! 2. The task arrives like any other, with a copy of the network: `tasks/attachment.rs`.
//! 3. `cnm` connects the container with that address.
//!
//! # What it does not do
//!
//! It decides nothing about the swarm: the managers do (`swarm`). In the kernel's network, it
//! declares only the device and the keys of tunnels.

#![forbid(unsafe_code)]

mod addresses;
mod anywhere;
mod api;
mod config;
mod control_plane;
mod convert;
mod data;
pub mod discovery;
mod encryption;
mod errors;
mod events;
mod images;
mod labels;
mod membership;
mod node;
mod peer_exchange;
mod plugins;
pub mod remote;
pub mod state_file;
mod tasks;

pub use addresses::source_address;
pub use anywhere::{Anywhere, NodePath, Paths};
pub use api::{
    AuthFrom, Deploy, ListedPath, PathListing, Rotate, SetAnywhere, Switched, TaskContainer, Update,
};
pub use config::Config;
pub use convert::generic_resources;
pub use encryption::{Tunnels, encrypt_tunnels};
pub use membership::metrics::{Metrics, Objects};
pub use node::Cluster;
pub use placement::NodeEngine;
pub use plugins::Plugins;
pub use raft_store::External as ExternalStore;
pub use swarm::anywhere::{Phase, Switch};
pub use swarm::engine_stream::{Asker, Connections};
