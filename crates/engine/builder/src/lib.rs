//! Builds images for the engine: as Docker's classic builder does, or with BuildKit.
//!
//! ```text
//!                          ┌─► classic ──► the engine's containers and images
//!  engine-api ─► Builder ──┤
//!                          └─► buildkit ─► buildkitd ─► confinement ─► runc
//! ```
//!
//! `buildkitd` keeps a cache of its own (`cache.rs`), and ends with the daemon (`isolated.rs`). Its `RUN` steps are confined
//! like containers (`confinement.rs`). Images, networks and restrictions come from the engine's module `toolkit`.

#![forbid(unsafe_code)]

mod builder;
mod buildkit;
mod cache;
mod classic;
mod confinement;
mod isolated;
mod options;

pub use builder::Builder;
pub use confinement::{build_step, run_build_step};
pub use options::{BuildOptions, BuildkitOptions, PruneLimits};
