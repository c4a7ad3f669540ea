//! The store on disk, in a Raft group and in a key-value store.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    reason = "a panic is how a test fails"
)]

mod elections;
mod external;
mod group;
mod model;
mod openraft;
mod store;
