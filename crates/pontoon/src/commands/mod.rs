//! The subcommands other than `pontoon daemon`.

pub mod attach;
mod clear;
mod client;
pub mod doctor;
pub mod drift;
pub mod explain;
pub mod flows;
pub mod install;
pub mod lab;
pub mod mesh;
pub mod migrate;
pub mod node;
pub mod plugin;
pub mod policy;
mod policy_ls;
mod policy_suggest;
pub mod relay;
pub mod resolver;
mod stack_version;
pub mod stand_in;
pub mod subnet;
pub mod swarm;
mod table;
pub mod tunnel;
pub mod ui;
