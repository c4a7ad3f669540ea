//! State that lives as long as the daemon: containers with their processes, execs, and BuildKit.

pub(crate) mod builder;
pub(crate) mod container;
pub(crate) mod containers;
pub(crate) mod exec;
