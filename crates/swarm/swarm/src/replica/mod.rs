//! The parts that a manager's server and the leader share: the replica of the store, the other managers, and the
//! authorisation of callers.

pub(crate) mod access;
pub(crate) mod config;
pub(crate) mod grpc_store;
pub(crate) mod peers;
mod resolve;
pub(crate) mod shared_key;
pub(crate) mod state_watcher;
