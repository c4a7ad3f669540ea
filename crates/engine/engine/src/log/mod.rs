//! Containers' logs: the files that conmon writes, who reads them, and the log drivers that send them elsewhere.

pub(crate) mod changes;
pub(crate) mod config;
mod cursor;
pub(crate) mod details;
pub(crate) mod files;
pub(crate) mod forward;
pub(crate) mod line;
pub(crate) mod reader;
pub(crate) mod rotation;
mod tail;
