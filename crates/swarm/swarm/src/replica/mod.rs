//! What a manager's server and the leader's work both use: the manager's replica of the store, the other managers, and the
//! authorisation of callers.

pub(crate) mod access;
pub(crate) mod config;
pub(crate) mod grpc_store;
pub(crate) mod peers;
pub(crate) mod shared_key;
pub(crate) mod state_watcher;
