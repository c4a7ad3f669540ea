//! The routing mesh: published ports of services answer on every node of a swarm.
#![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]

#[path = "../common/mod.rs"]
mod common;

mod connection_draining;
mod custom_ingress_network;
mod ipv6;
mod kept_flows;
mod load_balancing;
mod local_tasks;
mod own_host;
mod proxy_protocol;
mod published_ports;
mod users_rules;
