//! Reads the data root of Docker 20.10 to 29: its containers, images, volumes and networks.
//!
//! It reads files, so it works whether dockerd runs or not. It writes nothing, and knows nothing of our own formats.

#![forbid(unsafe_code)]

mod bolt;
mod containerd;
mod containers;
mod files;
mod images;
mod networks;
mod overlay2;
mod volumes;

use std::path::Path;

pub use containerd::Containerd;
pub use containers::{Container, MountPoint, containers, is_running};
pub use files::is_locked;
pub use images::{Image, Layer, Tar};
pub use networks::{Network, Subnet, networks};
pub use overlay2::Overlay2;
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
