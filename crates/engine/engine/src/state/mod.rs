//! State that lives as long as the daemon: containers with their processes, and execs.

pub(crate) mod container;
pub(crate) mod containers;
pub(crate) mod exec;
pub(crate) mod execs;
