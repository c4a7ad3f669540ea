//! The flows that one host remembers, in bounded memory.

use std::collections::BTreeMap;

use engine_types::traffic::{Flow, FlowKey, Party, Side, Totals, Verdict};

const MAX_FLOWS: usize = 10_000;
const MAX_PAIRS: usize = 2000;

/// Two services or containers. All addresses without a name count as one.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Pair {
    pub network: String,
    pub from: String,
    pub to: String,
    pub verdict: Verdict,
    pub seen_by: Side,
}

#[derive(Debug, Default)]
pub struct Recorder {
    flows: BTreeMap<FlowKey, Totals>,
    pairs: BTreeMap<Pair, Totals>,
    pub lost_records: u64,
    pub lost_packets: u64,
}

impl Recorder {
    pub fn add(&mut self, Flow { key, totals }: Flow) {
        let name = |party: &Party| match (is_named(party), party.is_outside) {
            (true, _) => party.name().to_owned(),
            (false, true) => "outside".to_owned(),
            (false, false) => "unknown".to_owned(),
        };
        let pair = Pair {
            network: key.network.clone(),
            from: name(&key.from),
            to: name(&key.to),
            verdict: key.verdict,
            seen_by: key.seen_by,
        };
        add(&mut self.pairs, pair, totals);
        make_room(&mut self.pairs, MAX_PAIRS, |_| true);
        add(&mut self.flows, key, totals);
        // Neither the clients of a published port nor a port scan push out what a suggested policy needs.
        let is_needed = |key: &FlowKey| {
            key.verdict <= Verdict::Audited && is_named(&key.from) && is_named(&key.to)
        };
        self.lost_records += make_room(&mut self.flows, MAX_FLOWS, is_needed);
    }

    /// The flows that were seen at this time or later.
    pub fn since(&self, time: u64) -> Vec<Flow> {
        let recent = self
            .flows
            .iter()
            .filter(|(_, totals)| totals.last_seen >= time);
        recent
            .map(|(key, totals)| Flow {
                key: key.clone(),
                totals: *totals,
            })
            .collect()
    }

    pub fn pairs(&self) -> &BTreeMap<Pair, Totals> {
        &self.pairs
    }
}

fn is_named(party: &Party) -> bool {
    !party.service.is_empty() || !party.container.is_empty()
}

fn add<K: Ord>(all: &mut BTreeMap<K, Totals>, key: K, new: Totals) {
    let totals = all.entry(key).or_insert(Totals {
        first_seen: new.first_seen,
        ..Totals::default()
    });
    totals.connections += new.connections;
    totals.sent_bytes += new.sent_bytes;
    totals.received_bytes += new.received_bytes;
    totals.last_seen = new.last_seen;
}

/// If there are too many entries, removes an eighth: the oldest, but those that are needed last. Returns how many.
fn make_room<K: Ord>(
    all: &mut BTreeMap<K, Totals>,
    most: usize,
    is_needed: impl Fn(&K) -> bool,
) -> u64 {
    if all.len() <= most {
        return 0;
    }
    let mut entries: Vec<_> = std::mem::take(all).into_iter().collect();
    entries.sort_by_key(|(key, totals)| (is_needed(key), totals.last_seen));
    all.extend(entries.into_iter().skip(most / 8));
    (most / 8) as u64
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::flow;

    #[test]
    fn a_flood_of_clients_is_bounded_and_counted_and_pushes_out_no_flow_between_services() {
        let mut recorder = Recorder::default();
        recorder.add(flow("app", "db", 5432, 1));
        recorder.add(flow("app", "db", 5432, 2));
        for client in 0..30_000 {
            recorder.add(flow(&format!("198.18.{client}"), "web", 80, 3 + client));
        }
        let flows = recorder.since(0);
        assert!(flows.len() <= MAX_FLOWS);
        assert_eq!(flows.len() as u64 + recorder.lost_records, 30_001);
        let kept = flows
            .iter()
            .find(|flow| flow.key.port == 5432)
            .unwrap()
            .totals;
        assert_eq!(
            (
                kept.connections,
                kept.received_bytes,
                kept.first_seen,
                kept.last_seen
            ),
            (2, 40, 1, 2)
        );
        assert_eq!(recorder.since(30_002).len(), 1);
        let pairs = recorder
            .pairs()
            .iter()
            .map(|(pair, totals)| (&*pair.from, totals.connections));
        assert_eq!(
            Vec::from_iter(pairs),
            [("outside", 30_000), ("shop_app", 2)]
        );
    }
}
