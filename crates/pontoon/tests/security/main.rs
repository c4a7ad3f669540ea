//! What containers, images, neighbours, local users and former nodes must not be able to do.
#![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]

#[path = "../common/mod.rs"]
mod common;

mod confinement;
mod container_files;
mod data_root;
mod flows;
mod forwarding;
mod listeners;
mod mesh_keys;
mod policies;
mod policy_labels;
mod policy_model;
mod policy_names;
mod removed_manager;
#[cfg(target_arch = "x86_64")]
mod split_filter;
