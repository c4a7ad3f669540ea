//! Calls to plugins, with and without TLS.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    reason = "a panic is how a test fails"
)]

mod calls;
mod tls;
