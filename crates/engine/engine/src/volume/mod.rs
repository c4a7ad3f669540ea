//! Volumes, and the mounts that containers ask for.

pub(crate) mod bind_disks;
pub(crate) mod device;
pub(crate) mod dockers_paths;
mod drivers;
pub(crate) mod fill;
mod last_lists;
mod mount_ids;
pub(crate) mod mount_points;
pub(crate) mod mount_request;
mod mounting;
pub(crate) mod names;
mod path_locks;
mod plugins;
pub(crate) mod propagation;
pub(crate) mod secrets;
pub(crate) mod sources;
pub(crate) mod store;
pub(crate) mod used;
