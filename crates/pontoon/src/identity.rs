//! The names by which Docker clients and the kernel know Pontoon.

pub const COMMIT: &str = env!("PONTOON_COMMIT");

/// What `--version` prints after the name.
pub const VERSION: &str = concat!(env!("CARGO_PKG_VERSION"), " (", env!("PONTOON_COMMIT"), ")");

/// Engine version in Docker's numbering, which clients compare, followed by Pontoon's own.
pub const ENGINE_VERSION: &str = concat!("28.5.2+pontoon.", env!("CARGO_PKG_VERSION"));

/// Marks the daemon's links, rules and tables in the kernel as its own.
pub const KERNEL_MARK: &str = "pontoon";
