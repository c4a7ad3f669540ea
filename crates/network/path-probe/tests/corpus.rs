//! Replays the committed fuzz corpus (`fuzz/corpus/paths_*`).

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    reason = "a panic is how a test fails"
)]

#[path = "../../../../fuzz/targets/corpus.rs"]
mod corpus;
#[path = "../../../../fuzz/targets/paths.rs"]
mod targets;

#[test]
fn icmp() {
    corpus::replay("paths_icmp", targets::icmp);
}
