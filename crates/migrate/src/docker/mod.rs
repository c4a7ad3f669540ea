//! Reads the data root of Docker 20.10 and later: its containers, images, volumes, networks and plugins.
//!
//! It reads files, so it works whether dockerd runs or not. It writes nothing, and knows nothing of our own formats.

mod bolt;
mod containerd;
mod containers;
mod files;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
mod images;
mod networks;
mod overlay2;
mod plugins;
mod stores;
mod volumes;

use std::path::Path;

pub use containerd::DATABASE as CONTAINERD_DATABASE;
pub use containers::{Container, MountPoint, container_folders, is_running};
pub use files::{entries, is_locked, json};
pub use images::{Layer, Tar};
pub use networks::{Network, Subnet, networks};
pub use overlay2::Overlay2;
pub use plugins::{Plugin, plugins};
pub use stores::{Store, Stores};
pub use volumes::{Volume, volumes};

/// Whether a dockerd runs on this data root. It keeps its databases locked.
pub fn is_in_use(root: &Path) -> bool {
    let databases = [
        networks::DATABASE,
        "volumes/metadata.db",
        "swarm/worker/tasks.db",
    ];
    databases.iter().any(|file| is_locked(&root.join(file)))
}
