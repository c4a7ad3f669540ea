//! Chooses the flows to give up when there are too many.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use engine_types::traffic::{Flow, Party, Verdict};

/// Ways to group flows. Each level's groups are parts of the next level's groups.
#[derive(Clone, Copy, PartialEq, PartialOrd)]
enum Level {
    /// The flows differ only in tasks and addresses, like the clients of a published port.
    Domain,
    /// The flows may also differ in their DNS names, like those of a crawler.
    Port,
    /// The flows may also differ in their ports, like those of a port scan.
    Client,
    /// The flows may also come from different containers of no service, like one-off jobs.
    Server,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Group<'a> {
    port: Option<(u16, &'a str)>,
    verdict: Verdict,
    is_answered: bool,
    is_probe: bool,
    from: &'a str,
    to: &'a str,
    domain: Option<&'a str>,
}

fn group(Flow { key, totals }: &Flow, level: Level) -> Group<'_> {
    Group {
        port: (level <= Level::Port).then_some((key.port, key.protocol.as_str())),
        verdict: key.verdict,
        is_answered: totals.answered > 0,
        is_probe: key.is_probe,
        from: if level <= Level::Client {
            workload(&key.from)
        } else {
            &key.from.service
        },
        to: workload(&key.to),
        domain: (level == Level::Domain).then_some(key.to.domain.as_str()),
    }
}

fn workload(party: &Party) -> &str {
    if party.is_workload() {
        party.name()
    } else {
        ""
    }
}

/// Keeps at most `room` flows, in their order, and returns how many were removed.
///
/// The groups of each level take turns to keep a flow, newest first. So a large group loses its own
/// oldest flows, and a small group loses none.
pub(crate) fn evict(flows: &mut Vec<Flow>, room: usize) -> u64 {
    if flows.len() <= room {
        return 0;
    }
    let mut order = Vec::from_iter(0..flows.len());
    order.sort_by_key(|&index| Reverse(flows[index].totals.last_seen));
    let mut turns = vec![0; flows.len()];
    for level in [Level::Domain, Level::Port, Level::Client, Level::Server] {
        let mut sizes = BTreeMap::<Group<'_>, usize>::new();
        for &index in &order {
            let size = sizes.entry(group(&flows[index], level)).or_default();
            turns[index] = *size;
            *size += 1;
        }
        order.sort_by_key(|&index| turns[index]);
    }
    let mut is_kept = vec![false; flows.len()];
    for &index in &order[..room] {
        is_kept[index] = true;
    }
    let mut is_kept = is_kept.into_iter();
    flows.retain(|_| is_kept.next() == Some(true));
    (order.len() - room) as u64
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{flow, to_domain};

    #[test]
    fn no_kind_of_flood_evicts_a_rare_flow() {
        let rare = [
            flow("192.0.2.1", "web", 22, 0),
            flow("app", "192.0.2.9", 25, 0),
            flow("cron", "db", 5432, 0),
            to_domain("web", "bank.example", "192.0.2.7"),
        ];
        let floods: [fn(u16) -> Flow; 5] = [
            |n| flow(&format!("198.18.0.{n}"), "web", 80, 0),
            |n| to_domain("web", "cdn.example", &format!("198.18.0.{n}")),
            |n| to_domain("app", &format!("site{n}.example"), "198.18.0.1"),
            |n| flow("app", "db", n, 0),
            |n| {
                let mut job = flow(&format!("job{n}"), "db", 5432, 0);
                job.key.from.service.clear();
                job
            },
        ];
        for flood in floods {
            let mut flows = rare.to_vec();
            for n in 1..=100 {
                let mut flow = flood(n);
                flow.totals.last_seen = n.into();
                flows.push(flow);
            }
            assert_eq!(evict(&mut flows, 14), 90);
            assert_eq!(flows[..4], rare);
            assert_eq!(flows[4].totals.last_seen, 91);
        }
    }
}
