//! How this node enters a swarm, comes back to it after a restart, and leaves it.

mod data_path;
mod force_new_cluster;
mod init;
mod join;
mod leave;
pub mod metrics;
mod moved;
mod role;
mod start;
mod status;
mod validate;
mod warnings;
