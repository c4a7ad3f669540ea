//! Docker's plugin protocol, as a client: calls network, IPAM, volume, log and authorization plugins.
//!
//! ```text
//!   cnm ── remote::{Plugins, NetworkPlugin, IpamPlugin} ──► Plugins ── discovery ──► *.sock, *.spec, *.json
//!                                                             │ activates each plugin once
//!                                                             ▼
//!                                         NetworkDriver, IpamDriver ── POST /Service.Method ──► plugin
//! ```
//!
//! A plugin is somebody else's program. It may be slow, dead, wrong or malicious. So every call has a time limit, every
//! answer has a size limit and is validated, and no plugin has to wait for another one. Each plugin has a limited number of open
//! calls (`share.rs`), and a request stops waiting when its client has gone ([`requester`]).
//!
//! The crate `plugin-server` is the other side: our bridge driver and address pools as a plugin of another engine.
//!
//! This crate does not start plugins, store anything about them, or decide about their networks.
#![forbid(unsafe_code)]

mod address;
mod authorization;
mod client;
mod discovery;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
mod ipam;
mod log;
mod managed;
mod network;
pub mod options;
mod registry;
pub mod requester;
mod share;
mod tls;
mod volume;
pub mod wire;

pub use authorization::{Authorization, Exchange, Step};
pub use log::{LogDriver, LogEntry, LogInfo, LogPart};
pub use managed::{Files, Kind, Managed, State};
pub use network::parse_assigned;
pub use registry::{Plugins, default_dirs};
pub use tls::TlsConfig;
pub use volume::{PluginVolume, VolumeDriver};
