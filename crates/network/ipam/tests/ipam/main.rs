//! Pools, addresses and plans.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    reason = "a panic is how a test fails"
)]

mod addresses;
mod plan;
mod pools;
