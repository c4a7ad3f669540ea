//! Applies changed rows to the kernel.
//!
//! `sequence` says in which order the kinds of rows are changed; each other module changes one kind.

mod batch;
mod entries;
mod esp;
mod existing_links;
mod fast_path;
mod fast_path_firewall;
mod links;
mod moved_links;
mod nftables;
mod policy_filter;
mod receive_again;
mod self_managed;
mod sequence;
mod services;
mod sysctls;
mod wireguard;

pub use batch::{Mode, Outcome};
pub use self_managed::needs_deleted_link;
