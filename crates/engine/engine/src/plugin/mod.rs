//! Managed plugins (`docker plugin`): programs with a root file system of their own, which a monitor runs like containers.
//!
//! ```text
//!   plugin_commands ─┬─► host.rs ─► process.rs ─► spec.rs
//!   `docker plugin`  │   keeps them  one run       the runtime's
//!                    │   running                   configuration
//!                    └─► store.rs: on disk
//! ```
//!
//! They start before the networks and the containers, which may need them. The crate `plugin-client` calls them.

pub(crate) mod host;
mod process;
pub(crate) mod settings;
mod spec;
pub(crate) mod store;
