//! Images of this host: configurations by id, names that point to them, layers on disk.

mod blobs;
pub(crate) mod changes;
pub(crate) mod download;
pub(crate) mod file;
pub(crate) mod layers;
pub(crate) mod load;
pub(crate) mod manage;
pub(crate) mod pin;
pub(crate) mod pull;
pub(crate) mod push;
pub(crate) mod reference_filter;
mod remote;
mod remove;
pub(crate) mod report;
pub(crate) mod save;
pub(crate) mod store;
pub(crate) mod transfer;
pub(crate) mod variables;

#[cfg(test)]
mod tests;
