//! Adds and interprets the counters of flows.

use std::collections::BTreeMap;

use engine_types::traffic::{FlowKey, Totals};

/// A UDP socket that sends for this long is not just trying a port.
const STREAM_SECONDS: u64 = 10;

pub(crate) fn add<K: Ord>(all: &mut BTreeMap<K, Totals>, key: K, more: Totals) {
    all.entry(key)
        .and_modify(|own| *own = sum(*own, more))
        .or_insert(more);
}

pub(crate) fn sum(a: Totals, b: Totals) -> Totals {
    let latest = if a.last_seen > b.last_seen { a } else { b };
    Totals {
        connections: a.connections.saturating_add(b.connections),
        answered: a.answered.saturating_add(b.answered),
        refused: a.refused.saturating_add(b.refused),
        sent_bytes: a.sent_bytes.saturating_add(b.sent_bytes),
        received_bytes: a.received_bytes.saturating_add(b.received_bytes),
        first_seen: a.first_seen.min(b.first_seen),
        ..latest
    }
}

/// Whether the server has refused a flow as a whole.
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
