//! Several hosts: swarms with their nodes, overlay networks, services and stacks, and networks without a swarm.
#![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]

#[path = "../common/mod.rs"]
mod common;

mod anywhere_home;
mod anywhere_identity;
mod anywhere_members;
mod anywhere_pairs;
mod anywhere_switch;
mod autolock;
mod budgets;
mod contexts;
mod deploys;
mod docs;
mod encrypted_networks;
mod encrypted_services;
mod encryption_failures;
mod encryption_keys;
mod error_messages;
mod esp_format;
mod expired_certificates;
mod external_ca;
mod external_store;
mod fast_path;
mod fixed_addresses;
mod homes;
mod host_networks;
mod images_of_services;
mod images_without_registry;
mod managers;
mod moved_nodes;
mod moves;
mod names;
mod nic_offload;
mod node_local_networks;
mod nodes;
mod overlay_ipv6;
mod overlay_ipv6_only;
mod overlay_networks;
mod path_mtu;
mod path_views;
mod placement;
mod plugins;
mod public_addresses;
mod remote_tasks;
mod sctp;
mod secrets_at_rest;
mod service_options;
mod service_vip;
mod services;
mod stacks;
mod swarm_store;
mod vxlan_senders;
mod whole_swarm;
