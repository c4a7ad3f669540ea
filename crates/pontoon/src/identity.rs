//! The names by which Docker clients and the kernel know Pontoon.

pub const COMMIT: &str = env!("PONTOON_COMMIT");

/// What `--version` prints after the name.
pub const VERSION: &str = concat!(env!("CARGO_PKG_VERSION"), " (", env!("PONTOON_COMMIT"), ")");

/// Engine version in Docker's numbering, which clients compare, followed by Pontoon's own. That has dashes, because
/// cAdvisor refuses a text with two versions in it.
pub const ENGINE_VERSION: &str = concat!(
    "28.5.2+pontoon.",
    env!("CARGO_PKG_VERSION_MAJOR"),
    "-",
    env!("CARGO_PKG_VERSION_MINOR"),
    "-",
    env!("CARGO_PKG_VERSION_PATCH")
);

/// The same as the swarm's other nodes read it.
pub const NODE_VERSION: &str = concat!("28.5.2+pontoon.", env!("CARGO_PKG_VERSION"));

/// Marks the daemon's links, rules and tables in the kernel as its own.
pub const KERNEL_MARK: &str = "pontoon";
