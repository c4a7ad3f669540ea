//! Adds and interprets the counters of flows.

use std::collections::BTreeMap;

use engine_types::traffic::{FlowKey, Totals};

/// A UDP socket that sends for this long is not just trying a port.
const STREAM_SECONDS: u64 = 10;

pub(crate) fn add<K: Ord>(all: &mut BTreeMap<K, Totals>, key: K, more: Totals) {
    let sum = all.entry(key).or_insert(Totals {
        first_seen: more.first_seen,
        ..Totals::default()
    });
    *sum = Totals {
        connections: sum.connections.saturating_add(more.connections),
        answered: sum.answered.saturating_add(more.answered),
        refused: sum.refused.saturating_add(more.refused),
        sent_bytes: sum.sent_bytes.saturating_add(more.sent_bytes),
        received_bytes: sum.received_bytes.saturating_add(more.received_bytes),
        first_seen: sum.first_seen.min(more.first_seen),
        last_seen: sum.last_seen.max(more.last_seen),
    };
}

/// Whether the server has refused a flow as a whole. The live map's `verdictOf` does the same.
///
/// A UDP server need not answer, and may have bound its port after the first datagram. Only the
/// first refusal of each socket is counted, so it says nothing about the rest of a stream.
pub fn is_refused(key: &FlowKey, totals: &Totals) -> bool {
    if totals.answered > 0 || totals.refused == 0 {
        return false;
    }
    let seconds = totals.last_seen.saturating_sub(totals.first_seen);
    let is_stream = totals.connections == 1 && seconds >= STREAM_SECONDS;
    key.protocol != "udp" || (totals.refused >= totals.connections && !is_stream)
}
