//! Joins what several nodes have seen.

use std::collections::BTreeMap;

use engine_types::traffic::{Flow, FlowKey, Reply, Side, Traffic, Verdict};

use crate::eviction::evict;
use crate::remote_tasks::complete_remote_tasks;
use crate::strays;
use crate::totals::is_refused;

const MAX_FLOWS: usize = 50_000;
/// The reports of two nodes may be so many seconds apart.
const LAG: u64 = 2;

/// The first report is the caller's own.
///
/// A flow between two containers is seen on both sides. The server's record has the last word, so the client's is left out, unless
/// the client's own policy has objected. Only the client knows of attempts that have not arrived, so the server's record learns of those.
pub fn merge(reports: impl IntoIterator<Item = Traffic>) -> Traffic {
    let mut all = Traffic::default();
    let mut now = 0;
    for mut report in reports {
        if now == 0 {
            now = report.time;
        }
        if report.time == 0 {
            report
                .flows
                .iter_mut()
                .for_each(|flow| guess_present(flow, now));
        }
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
    let mut at_servers = BTreeMap::<_, Vec<usize>>::new();
    for (at, Flow { key, .. }) in all.flows.iter().enumerate() {
        if key.seen_by == Side::Server {
            for to in [&key.to.address, &key.to.service] {
                at_servers.entry(same(key, to)).or_default().push(at);
            }
        }
    }
    let mut is_kept = Vec::new();
    for at in 0..all.flows.len() {
        let Flow { key, totals } = &all.flows[at];
        let to = if key.to.container.is_empty() {
            key.to.name()
        } else {
            &key.to.address
        };
        let is_allowed_client = key.seen_by == Side::Client && key.verdict == Verdict::Allowed;
        let servers = if is_allowed_client {
            at_servers.get(&same(key, to))
        } else {
            None
        };
        is_kept.push(servers.is_none());
        let idle = totals.idle_seconds;
        if let Some(servers) = servers
            && totals.reply == Reply::NoAnswer
            && servers
                .iter()
                .all(|at| all.flows[*at].totals.idle_seconds > idle.saturating_add(LAG))
        {
            for at in servers {
                let server = &mut all.flows[*at];
                if server.key.verdict <= Verdict::Audited {
                    server.totals.reply = Reply::NoAnswer;
                    server.totals.idle_seconds = idle;
                }
            }
        }
    }
    let mut is_kept = is_kept.into_iter();
    all.flows.retain(|_| is_kept.next() == Some(true));
    for flow in &mut all.flows {
        flow.key.verdict = strays::verdict(&flow.key);
    }
    all.time = now;
    all.flows.sort_by_key(|flow| flow.totals.last_seen);
    let evicted = evict(&mut all.flows, MAX_FLOWS);
    all.lost_records = all.lost_records.saturating_add(evicted);
    all
}

/// During an upgrade, a node of 0.6.0 reports only its counts.
fn guess_present(Flow { key, totals }: &mut Flow, now: u64) {
    totals.idle_seconds = now.saturating_sub(totals.last_seen);
    if is_refused(key, totals) {
        totals.reply = Reply::Refused;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::flow;

    #[test]
    fn the_server_s_record_learns_of_attempts_that_have_not_arrived() {
        for (idle_at_server, expected) in [(1, Reply::Answered), (30, Reply::NoAnswer)] {
            let mut server = flow("app", "db", 80, 0);
            server.totals.idle_seconds = idle_at_server;
            server.totals.reply = Reply::Answered;
            let mut client = flow("app", "db", 80, 0);
            client.key.seen_by = Side::Client;
            client.totals.reply = Reply::NoAnswer;
            let all = merge([Traffic {
                flows: vec![server, client],
                time: 100,
                ..Traffic::default()
            }]);
            assert_eq!(
                Vec::from_iter(all.flows.iter().map(|flow| flow.totals.reply)),
                [expected]
            );
        }
    }

    #[test]
    fn a_flow_of_the_last_release_gets_its_age() {
        let own = Traffic {
            time: 100,
            ..Traffic::default()
        };
        let old = Traffic {
            flows: vec![flow("app", "db", 80, 10)],
            ..Traffic::default()
        };
        assert_eq!(merge([own, old]).flows[0].totals.idle_seconds, 90);
    }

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
