//! The functions that `make test-all PARTS=fuzz` calls with random input, and the tests with the committed corpus.
//!
//! Only this crate turns on the other crates' feature `fuzzing`, which exports their private parsers.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    reason = "a panic is how a test fails"
)]

pub mod cnm;
pub mod dns;
pub mod engine;
pub mod explain;
pub mod gossip;
pub mod mesh;
pub mod migrate;
pub mod paths;
pub mod peer_gossip;
pub mod plugin;
pub mod registry;
pub mod subnet;
pub mod support;
pub mod swarm;
pub mod swarm_wire;
pub mod trust;
pub mod tunnel;
