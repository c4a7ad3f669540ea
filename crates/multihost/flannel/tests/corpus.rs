//! Replays the committed fuzz corpus (`fuzz/corpus/subnet_*`).

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    reason = "a panic is how a test fails"
)]

#[path = "../../../../fuzz/targets/corpus.rs"]
mod corpus;
#[path = "../../../../fuzz/targets/subnet.rs"]
mod targets;

#[test]
fn leases() {
    corpus::replay("subnet_leases", targets::leases);
}
