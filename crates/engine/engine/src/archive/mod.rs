//! Tar archives: packing file trees, and unpacking streams that may be hostile.

mod attributes;
pub(crate) mod chunks;
pub(crate) mod compression;
mod folder_times;
pub(crate) mod pack;
pub(crate) mod tar_split;
pub(crate) mod unpack;
