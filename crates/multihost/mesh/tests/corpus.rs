//! Replays the committed fuzz corpus (`fuzz/corpus/mesh_*`).

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    reason = "a panic is how a test fails"
)]

#[path = "../../../../fuzz/targets/corpus.rs"]
mod corpus;
#[path = "../../../../fuzz/targets/mesh.rs"]
mod targets;

#[test]
fn messages() {
    corpus::replay("mesh_messages", targets::messages);
}
