//! Swarms of Pontoon nodes and nodes with Docker's own daemon (20.10).
#![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]

#[path = "../common/mod.rs"]
mod common;

mod docker_encryption;
mod docker_ipvs;
mod failures;
mod managers;
mod migrate;
mod overlay_networks;
mod plugins;
mod published_ports;
mod routed_clients;
mod services;
mod seven_nodes;
