//! The wire format, the runner, and seeded simulations of a cluster.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    reason = "a panic is how a test fails"
)]

mod captured;
mod codecs;
mod runner;
mod sim;
mod simulation;
mod vectors;
