//! What users do with containers: create, start, exec, stop, list, copy files, remove.

pub(crate) mod commit;
pub(crate) mod control;
pub(crate) mod copy;
pub(crate) mod create;
pub(crate) mod exec;
pub(crate) mod exit;
pub(crate) mod filesystem;
pub(crate) mod health;
pub(crate) mod image_defaults;
pub(crate) mod inspect;
mod launch;
pub(crate) mod list;
pub(crate) mod logs;
pub(crate) mod ports;
pub(crate) mod recover;
pub(crate) mod remove;
pub(crate) mod start;
pub(crate) mod stats;
pub(crate) mod status;
pub(crate) mod tool_files;
pub(crate) mod top;
pub(crate) mod update;
pub(crate) mod user;
pub(crate) mod validate;
mod view;
pub(crate) mod wait;
