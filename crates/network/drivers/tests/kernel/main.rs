//! The network controller with the built-in drivers, on a real kernel.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    reason = "a panic is how a test fails"
)]

mod bridge;
#[path = "../common/mod.rs"]
mod common;
mod containers;
mod overlay;
