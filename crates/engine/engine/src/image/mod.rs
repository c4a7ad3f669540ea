//! Images of this host: configurations by id, names that point to them, layers on disk.

pub(crate) mod changes;
pub(crate) mod download;
pub(crate) mod layers;
pub(crate) mod load;
pub(crate) mod load_archive;
pub(crate) mod reference_filter;
pub(crate) mod remove;
pub(crate) mod report;
pub(crate) mod save;
pub(crate) mod store;
pub(crate) mod variables;

#[cfg(test)]
mod tests;
