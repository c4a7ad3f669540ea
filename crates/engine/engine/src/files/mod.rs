//! File system helpers: untrusted file trees, folders, overlay mounts.

pub(crate) mod diff;
pub(crate) mod directory;
pub mod dockers_view;
pub(crate) mod hard_links;
pub(crate) mod mount_points;
pub(crate) mod mount_tree;
pub(crate) mod node;
pub(crate) mod overlay;
pub(crate) mod root;
#[cfg(test)]
pub(crate) mod testing;
pub(crate) mod trash;
pub(crate) mod tree;
