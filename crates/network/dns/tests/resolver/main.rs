//! The answers of the resolver, and its sockets.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    reason = "a panic is how a test fails"
)]

mod answer;
mod glibc;
mod serve;
