//! Replays the committed fuzz corpus (`fuzz/corpus/explain_*`).

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    reason = "a panic is how a test fails"
)]

#[path = "../../../../fuzz/targets/corpus.rs"]
mod corpus;
#[path = "../../../../fuzz/targets/explain.rs"]
mod targets;

#[test]
fn answer() {
    corpus::replay("explain_answer", targets::answer);
}
