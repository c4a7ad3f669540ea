//! Managed plugins (`docker plugin`): programs with a root file system of their own, which conmon runs like containers.
//!
//! ```text
//!   install.rs, push.rs ─► store.rs ◄─ manage.rs ─► host.rs ─► process.rs ─► spec.rs
//!   registries             on disk     commands     keeps them  one run       the runtime's
//!                                                   running                   configuration
//! ```
//!
//! They start before the networks and the containers, which may need them. The crate `plugin-client` calls them.

pub(crate) mod host;
mod install;
mod manage;
mod process;
mod push;
mod settings;
mod spec;
pub(crate) mod store;
