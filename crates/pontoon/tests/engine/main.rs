//! The engine on one host: containers, images, events, and the daemon's flags and configuration file.
#![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]

#[path = "../common/mod.rs"]
mod common;

mod api_parameters;
mod attach_websocket;
mod authorization;
mod build;
mod build_output;
mod commit_diff;
mod cp_edges;
mod cp_top_stats_rename;
mod daemon_configuration;
mod error_messages;
mod events;
mod exec_attach_logs;
mod grammars;
mod host_firewalls;
mod host_programs;
mod hosted_registries;
mod images;
mod kernel_support;
mod lifecycle;
mod log_drivers;
mod log_files;
mod log_plugins;
mod managed_plugins;
mod metrics;
mod monitor;
mod ps_inspect;
mod registries;
mod remote_api;
mod repeated_layers;
mod run_options;
mod systemd;
mod users_text;
mod vendor_devices;
mod version_info;
mod volume_plugins;
mod volumes;
