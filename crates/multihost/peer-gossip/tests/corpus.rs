//! Replays the committed fuzz corpus (`fuzz/corpus/peer_gossip_*`).

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    reason = "a panic is how a test fails"
)]

#[path = "../../../../fuzz/targets/corpus.rs"]
mod corpus;
#[path = "../../../../fuzz/targets/peer_gossip.rs"]
mod targets;

#[test]
fn entry() {
    corpus::replay("peer_gossip_entry", targets::entry);
}
