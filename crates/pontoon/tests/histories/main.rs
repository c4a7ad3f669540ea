//! Histories of ordinary commands with an audit after each step, and the comparison with Docker's answers.
#![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]

#[path = "../common/mod.rs"]
mod common;

mod answers;
mod compose;
mod deploys;
mod hunt;
mod mishaps;
mod planted_faults;
mod player;
mod plugin_twin;
mod races;
mod twin;
mod typos;
mod vocabulary;
mod written;
