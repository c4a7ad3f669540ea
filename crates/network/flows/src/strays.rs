//! Tells the packets that no rule has decided about from those that a policy has dropped.

use engine_types::traffic::{FlowKey, Verdict};

/// The reasons of such flows.
pub const NO_CONNECTION: &str = "part of no known connection";
pub const UNKNOWN_PEER: &str = "the peer is not known";

/// Nodes send each other the filter's own verdict, which every release can read.
pub(crate) fn verdict(key: &FlowKey) -> Verdict {
    if key.reason == NO_CONNECTION || key.reason == UNKNOWN_PEER {
        return Verdict::Stray;
    }
    key.verdict
}
