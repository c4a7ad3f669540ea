//! The flows that one host remembers, in bounded memory.

use std::collections::BTreeMap;

use engine_types::traffic::{Flow, FlowKey, Party, Period, Side, Totals, Verdict};

use crate::eviction::evict;
use crate::history::History;
use crate::strays;
use crate::totals::add;

/// The protocol of a flow of failed lookups.
pub const LOOKUP: &str = "lookup";
/// The reason of a flow whose connections the policy filter had no room for.
pub const TABLE_FULL: &str = "the connection table is full";

const MAX_FLOWS: usize = 10_000;
const MAX_PAIRS: usize = 2000;

/// Two services or containers. All addresses without a name count as one.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Pair {
    pub network: String,
    pub from: String,
    pub to: String,
    pub verdict: Verdict,
    pub is_probe: bool,
    pub seen_by: Side,
}

#[derive(Debug, Default)]
pub struct Recorder {
    flows: BTreeMap<FlowKey, History>,
    pairs: BTreeMap<Pair, Totals>,
    pub lost_records: u64,
    pub lost_packets: u64,
}

impl Recorder {
    pub fn add(&mut self, Flow { key, totals }: Flow) {
        let name = |party: &Party| match (party.is_workload(), party.is_outside) {
            (true, _) => party.name().to_owned(),
            (false, true) => "outside".to_owned(),
            (false, false) => "unknown".to_owned(),
        };
        let pair = Pair {
            network: key.network.clone(),
            from: name(&key.from),
            to: name(&key.to),
            verdict: strays::verdict(&key),
            is_probe: key.is_probe,
            seen_by: key.seen_by,
        };
        add(&mut self.pairs, pair, totals);
        self.flows
            .entry(key)
            .or_insert_with_key(History::new)
            .add(totals);
        self.make_room();
    }

    /// Frees an eighth of a table that is full, so that the cost of sorting is shared by many flows.
    fn make_room(&mut self) {
        if self.pairs.len() > MAX_PAIRS {
            let mut pairs = Vec::from_iter(std::mem::take(&mut self.pairs));
            pairs.sort_by_key(|(_, totals)| totals.last_seen);
            self.pairs.extend(pairs.into_iter().skip(MAX_PAIRS / 8));
        }
        if self.flows.len() > MAX_FLOWS {
            let mut flows = self.report(Period::default(), 0);
            self.lost_records += evict(&mut flows, MAX_FLOWS - MAX_FLOWS / 8);
            let kept = flows
                .iter()
                .filter_map(|flow| self.flows.remove_entry(&flow.key));
            self.flows = kept.collect();
        }
    }

    pub fn report(&self, period: Period, now: u64) -> Vec<Flow> {
        let flows = self.flows.iter().filter_map(|(key, history)| {
            Some(Flow {
                totals: history.totals(key, period, now)?,
                key: key.clone(),
            })
        });
        flows.collect()
    }

    pub fn pairs(&self) -> &BTreeMap<Pair, Totals> {
        &self.pairs
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::flow;

    #[test]
    fn probes_and_strays_are_counted_apart() {
        let mut recorder = Recorder::default();
        for (reason, is_probe) in [
            ("no rule", false),
            ("no rule", true),
            (strays::NO_CONNECTION, false),
            (strays::UNKNOWN_PEER, false),
        ] {
            let mut flow = flow("app", "db", 80, 1);
            flow.key.verdict = Verdict::Dropped;
            flow.key.reason = reason.into();
            flow.key.is_probe = is_probe;
            recorder.add(flow);
        }
        let counts = recorder
            .pairs()
            .iter()
            .map(|(pair, totals)| (pair.verdict.as_str(), pair.is_probe, totals.connections));
        assert_eq!(
            Vec::from_iter(counts),
            [
                ("dropped", false, 1),
                ("dropped", true, 1),
                ("stray", false, 2)
            ]
        );
    }

    #[test]
    fn a_flood_of_clients_is_bounded_and_counted_and_pushes_out_no_flow_between_services() {
        let mut recorder = Recorder::default();
        recorder.add(flow("app", "db", 5432, 1));
        recorder.add(flow("app", "db", 5432, 2));
        for client in 0..30_000 {
            recorder.add(flow(&format!("198.18.{client}"), "web", 80, 3 + client));
        }
        let flows = recorder.report(Period::default(), 30_002);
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
        let latest = Period {
            seconds: Some(0),
            limits_counts: false,
        };
        assert_eq!(recorder.report(latest, 30_002).len(), 1);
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
