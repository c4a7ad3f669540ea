//! Replays the committed fuzz corpus (`fuzz/corpus/tunnel_*`).

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    reason = "a panic is how a test fails"
)]

#[path = "../../../../fuzz/targets/corpus.rs"]
mod corpus;
#[path = "../../../../fuzz/targets/tunnel.rs"]
mod targets;

#[test]
fn mesh() {
    corpus::replay("tunnel_mesh", targets::mesh);
}

#[test]
fn plain() {
    corpus::replay("tunnel_plain", targets::plain);
}
