//! Joins what several nodes have seen.

use std::collections::BTreeSet;

use engine_types::traffic::{FlowKey, Side, Traffic, Verdict};

use crate::eviction::evict;
use crate::remote_tasks::complete_remote_tasks;

const MAX_FLOWS: usize = 50_000;

/// A flow between two containers is seen on both sides. The server's record has the last word, so the client's is left out, unless
/// the client's own policy has objected.
pub fn merge(reports: impl IntoIterator<Item = Traffic>) -> Traffic {
    let mut all = Traffic::default();
    for report in reports {
        all.nodes.extend(report.nodes);
        all.endpoints.extend(report.endpoints);
        all.flows.extend(report.flows);
        all.silent.extend(report.silent);
        all.lost_records = all.lost_records.saturating_add(report.lost_records);
        all.lost_packets = all.lost_packets.saturating_add(report.lost_packets);
    }
    complete_remote_tasks(&mut all);
    // A client that uses a service's address does not know the task.
    let same = |key: &FlowKey, to: &str| {
        (
            key.network.clone(),
            key.from.address.clone(),
            to.to_owned(),
            key.protocol.clone(),
            key.port,
            key.is_probe,
        )
    };
    let of_servers = all
        .flows
        .iter()
        .map(|flow| &flow.key)
        .filter(|key| key.seen_by == Side::Server);
    let of_servers: BTreeSet<_> = of_servers
        .flat_map(|key| [same(key, &key.to.address), same(key, &key.to.service)])
        .collect();
    all.flows.retain(|flow| {
        let (key, to) = (&flow.key, &flow.key.to);
        let to = if to.container.is_empty() {
            to.name()
        } else {
            &to.address
        };
        key.seen_by == Side::Server
            || key.verdict != Verdict::Allowed
            || !of_servers.contains(&same(key, to))
    });
    all.flows.sort_by_key(|flow| flow.totals.last_seen);
    let evicted = evict(&mut all.flows, MAX_FLOWS);
    all.lost_records = all.lost_records.saturating_add(evicted);
    all
}

#[cfg(test)]
mod tests {
    use engine_types::traffic::Flow;

    use super::*;
    use crate::testing::flow;

    #[test]
    fn a_flow_that_both_sides_have_seen_counts_once() {
        let seen = |port, side, verdict| {
            let mut flow = flow("app", "db", port, port.into());
            (flow.key.seen_by, flow.key.verdict) = (side, verdict);
            flow
        };
        let report = |flows: &[Flow]| Traffic {
            flows: flows.into(),
            lost_packets: 1,
            ..Traffic::default()
        };
        let client = [
            seen(1, Side::Client, Verdict::Allowed),
            seen(2, Side::Client, Verdict::Audited),
            seen(3, Side::Client, Verdict::Allowed),
        ];
        let server = [
            seen(1, Side::Server, Verdict::Dropped),
            seen(2, Side::Server, Verdict::Allowed),
        ];
        let all = merge([report(&client), report(&server)]);
        assert_eq!(
            all.flows,
            [&server[0], &client[1], &server[1], &client[2]].map(Flow::clone)
        );
        assert_eq!(all.lost_packets, 2);
    }
}
