//! Puts the program and its units on a host, and adds and upgrades the nodes of a swarm over ssh.
//!
//! ```text
//!   pontoon node add, upgrade                 each host
//!   nodes ── ssh ──────────────────────────►  login.sh: becomes root, receives the program, runs it
//!         ◄─ requests and replies ─────────►  agent ──► host: files, units and runc
//!                                                   ──► the daemon's socket
//! ```
//!
//! A host has one connection for the whole command. If it ends early, the agent takes its changes back.

#![forbid(unsafe_code)]

pub mod agent;
pub mod host;
pub mod nodes;
mod ports;
mod protocol;
mod run;

pub use protocol::SettingChanges;
