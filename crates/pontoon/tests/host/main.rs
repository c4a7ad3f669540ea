//! A host that has more than Pontoon: Docker and its data, a firewall, and faults that `pontoon doctor` finds.
#![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]

#[path = "../common/mod.rs"]
mod common;

mod admin;
mod beside_docker;
mod dockers_tools;
mod doctor;
mod firewall;
mod fresh_servers;
mod install;
mod keeps_docker;
mod machine;
mod mesh_by_ssh;
mod migrate;
mod migrate_blockers;
mod migrate_checks;
mod migrate_plugins;
mod migrate_random;
mod nodes_by_ssh;
mod on_overlay;
mod own_disks;
mod ownership;
mod packages;
mod restarts;
mod runtimes;
mod server;
mod site_upgrade;
mod skipped_releases;
