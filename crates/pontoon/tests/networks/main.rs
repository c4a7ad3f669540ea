//! Networks without a swarm: bridge, macvlan and ipvlan, plugins, published ports, DNS, the firewall, and a mesh of hosts.
#![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]

#[path = "../common/mod.rs"]
mod common;

mod address_pools;
mod attached_interfaces;
mod bridge;
mod bridge_ipv6;
mod bridge_options;
mod container_networks;
mod default_bridge;
mod dns;
mod drift_and_explain;
mod error_messages;
mod firewall;
mod flannel;
mod flannel_engine;
mod floating_addresses;
mod healthy_names;
mod kernel_features;
mod kubernetes;
mod links;
mod macvlan_ipvlan;
mod mesh;
mod mesh_copy;
mod mesh_ipv6;
mod mesh_merge;
mod mesh_nat;
mod network_plugins;
mod pontoon_plugin;
mod published_ports;
mod shared_networks;
mod tunnel;
mod user_namespace;
