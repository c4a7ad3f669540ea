//! The lab itself, and rules for the whole tree.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    reason = "a panic is how a test fails"
)]

mod docker;
mod import_circles;
mod retries;
mod routers;
mod underlay;
