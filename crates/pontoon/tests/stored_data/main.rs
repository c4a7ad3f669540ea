//! Nothing is lost in a power cut, or in an upgrade from an earlier release.
#![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]

#[path = "../common/mod.rs"]
mod common;

mod description;
mod fixtures;
mod interface;
mod plugin_upgrade;
mod power_cuts;
mod rolling_upgrade;
mod site;
mod stack;
