//! Tasks that the managers assign to this node: containers of services, and network attachments of standalone containers.
//!
//! [`NodeExecutor`] is what the swarm's agent calls. It makes a controller for each task: [`container`] or [`attachment`].

mod attachment;
mod attachments;
mod container;
mod container_request;
mod context;
mod data;
mod drain;
mod executor;
mod image;
pub mod leftovers;
mod logs;
mod questions;
mod restore;
mod secret_files;

pub use attachments::{ATTACH_TIMEOUT, Attachment};
pub use container_request::container_spec;
pub use context::NodeContext;
pub use executor::NodeExecutor;
#[cfg(test)]
pub use logs::read_options;
pub use questions::{Question, answer};
