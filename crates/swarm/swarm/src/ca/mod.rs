//! The swarm's certificate authority: root CA, join tokens, node certificates.
//!
//! A certificate says who a node is (`CN`), what it may do (`OU`: `swarm-worker` or `swarm-manager`) and to which cluster
//! it belongs (`O`). Subjects, names, usages and validity follow SwarmKit's `ca` package.

mod cross_sign;
mod docker_keys;
pub mod expired;
pub(crate) mod external;
pub(crate) mod files;
mod identity;
mod key_file;
mod limited_token;
pub(crate) mod request;
pub(crate) mod root;
pub mod token;
mod unlock_key;

pub use crate::certificate::error::Error;
pub use crate::certificate::{CA, MANAGER, WORKER, issuer_of};
pub use docker_keys::{docker_log_keys, set_docker_log_key};
pub use identity::Identity;
pub use limited_token::LimitedToken;
pub use unlock_key::{Lock, UnlockKey};
