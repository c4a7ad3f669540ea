//! Containers, exec, logs, events and images of this host.
//!
//! ```text
//!   engine-api, swarm-node
//!          │
//!      ┌───▼────┐  sandboxes  ┌─────┐
//!      │ Engine ├────────────►│ cnm │     crate `registry`: pull and push
//!      └┬──┬───┬┘             └─────┘
//!       │  │   │ pontmon + OCI runtime (programs, one monitor per container and exec)
//!       ▼  ▼   ▼
//!    redb  layers on overlayfs  ── <data-root>
//!               bundles, streams ── <exec-root>
//! ```
//!
//! Running containers take precedence over what is stored: at start the engine looks for live monitors and takes over their
//! containers. So it can be stopped, replaced or killed at any moment without affecting a container.
//!
//! It knows nothing of services: a swarm task is a container that somebody else names, connects and restarts.
//!
//! # Where to start reading
//!
//! * **`docker run`**: `container/create.rs` stores the container, `container/start.rs` runs it, and
//!   `network/sandbox.rs` asks `cnm` for its network namespace.
//! * **Volumes**: `volume/mount_points.rs` decides the mounts and `container/filesystem.rs` fills new
//!   volumes. At each start, `volume/mounting.rs` mounts them and `spec/mounts.rs` passes them on.
//! * **`docker pull`**: `image_commands/pull.rs` gets the manifest. For each layer, `image/download.rs` writes
//!   a file that `archive/unpack.rs` reads while it grows.
//! * **`docker build`** is in the crate `builder`, which uses [`toolkit`].
//! * **`docker plugin`**: `plugin/mod.rs` has a map.
//! * **Logs**: the crate `monitor` writes and rotates them. `log/reader.rs` serves
//!   `docker logs`, and `log/forward/forwarder.rs` the drivers that send them elsewhere.

mod archive;
mod config;
mod container;
mod database;
mod disk_usage;
mod duration;
mod engine;
mod error;
mod events;
mod files;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
mod image;
mod image_commands;
mod log;
mod metrics;
mod model;
mod names;
mod network;
pub mod offline;
mod other_daemon;
mod plugin;
mod plugin_commands;
mod runtime;
mod sha256;
mod size;
mod sockets;
mod spec;
mod startup;
mod state;
mod streams;
pub mod toolkit;
mod user_namespace;
mod volume;
mod volume_commands;

pub use archive::chunks::Chunks;
pub use config::{Config, Defaults, Transfers};
pub use container::commit::{Change, CommitOptions};
pub use container::exec::ClaimedExec;
pub use container::tool_files::{has_tool_files, has_tool_links};
pub use container::wait::WaitCondition;
pub use database::database_options;
pub use engine::Engine;
pub use events::Events;
pub use files::dockers_view;
pub use image_commands::transfer::Progress;
pub use log::config::check_log;
pub use log::details::check_log_details;
pub use log::reader::LogOptions;
pub use metrics::{Action, BUCKETS, Histogram, Metrics};
pub use model::log_drivers::{LOG_DRIVERS, is_log_plugin};
pub use names::random as random_name;
pub use other_daemon::OtherDaemon;
pub use plugin::host::PluginHost;
pub use runtime::api_socket::{held_sockets, socket_path};
pub use runtime::apparmor::{is_enabled as has_apparmor, parser as apparmor_parser};
pub use runtime::cgroup::{
    default_parent as default_cgroup_parent, is_managed as is_systemd_cgroup,
    provides as has_cgroup_controller, unified as unified_cgroup,
};
pub use runtime::oci::can_replace_runc;
pub use runtime::programs::{find_init, find_program};
pub use runtime::runc_escapes::{RUNC_ADVICE, escapes_of_runc_release, own_runc, runc_escapes};
pub use runtime::systemd::is_booted as has_systemd;
pub use size::parse_size;
pub use sockets::{hung_up, unread};
pub use spec::seccomp::has_seccomp_filter;
pub use streams::{Attached, StdStream};
pub use user_namespace::in_user_namespace;
pub use volume::secrets::SecretFile;
pub use volume::store::ANONYMOUS as ANONYMOUS_VOLUME;
