//! Tar archives: packing file trees, and unpacking streams that may be hostile.

pub(crate) mod chunks;
pub(crate) mod compression;
pub(crate) mod entries;
pub(crate) mod flatten;
mod folder_times;
pub(crate) mod gzip;
mod header;
pub(crate) mod pack;
#[cfg(test)]
mod packers;
pub(crate) mod tar_split;
pub(crate) mod unpack;
