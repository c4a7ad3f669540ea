//! Failures: killed daemons, lost hosts, network partitions, damaged kernel state, hostile packets.
#![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]

#[path = "../common/mod.rs"]
mod common;

mod ageing;
mod daemon_away;
mod daemon_crash;
mod daemon_restart;
mod disks;
mod full_disk;
mod host_power_loss;
mod hostile_packets;
mod interrupted_pull;
mod kernel_repair;
mod large_requests;
mod linearizability;
mod managers;
mod many_containers;
mod network_partition;
mod random_kills;
mod soak;
mod watchdog;
