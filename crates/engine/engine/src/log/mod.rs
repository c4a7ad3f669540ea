//! Containers' logs: the files that the monitor writes, who reads them, and the log drivers that send them elsewhere.

pub(crate) mod changes;
pub(crate) mod config;
mod conmon;
mod cursor;
pub(crate) mod details;
pub(crate) mod files;
pub(crate) mod forward;
pub(crate) mod line;
pub(crate) mod reader;
mod tail;
pub(crate) mod upkeep;
