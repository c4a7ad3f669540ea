//! Builds images for the engine: with BuildKit, or with buildah as Docker's classic builder.
//!
//! ```text
//!                          ┌─► classic ──► buildah ───┐
//!  engine-api ─► Builder ──┤                          ├─► confinement ─► runc
//!                          └─► buildkit ─► buildkitd ─┘
//! ```
//!
//! Both programs keep a cache of their own (`cache.rs`), and end with the daemon (`isolated.rs`).
//! Their `RUN` steps are confined like containers (`confinement.rs`). Images, networks and
//! restrictions come from the engine's module `toolkit`.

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
