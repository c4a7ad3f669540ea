//! Binds, volumes, images, tmpfs and secrets of a container.

use engine_types::container::MountPoint;
use serde::{Deserialize, Serialize};

/// The type of a task's secrets and configs. They are mounted like binds, but no other container inherits them, and the API
/// does not list them.
pub(crate) const SECRET: &str = "secret";

/// A mount as it was resolved when the container was created.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ContainerMount {
    pub point: MountPoint,
    /// tmpfs only: options like `size=…`, without `ro` and `rw`.
    pub options: Vec<String>,
    pub non_recursive: bool,
    /// Binds only: the source is a folder that a start creates if it is missing.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_recreated: bool,
    /// Read-only binds only: what happens to the mounts below them.
    #[serde(rename = "below")]
    pub submounts: Submounts,
    /// Volumes only: the user gave no name, so the volume is removed with the container.
    pub anonymous: bool,
    /// Volumes and images only: mount this folder or file in it.
    pub subpath: String,
    /// Images only: diff ids, the lowest first.
    pub layers: Vec<String>,
    /// Volumes only: if empty, it is filled from the image's folder at the mount point.
    pub copy_up: bool,
}

impl ContainerMount {
    /// Whether the container may be the one that mounts a file system at a bind's source.
    pub(crate) fn is_shared(&self) -> bool {
        self.point.propagation.ends_with("shared")
    }

    /// Whether the container gets the mounts below a bind's source once, at its start. With propagation, they may come and go.
    pub(crate) fn keeps_submounts(&self) -> bool {
        !self.non_recursive && !self.is_shared() && !self.point.propagation.ends_with("slave")
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub enum Submounts {
    /// Read-only too, if the runtime supports that.
    #[default]
    Inherit,
    Writable,
    /// Read-only too, otherwise the container does not start.
    ReadOnly,
}
