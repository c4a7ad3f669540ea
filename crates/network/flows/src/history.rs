//! The counts of one flow over time, and how its server has reacted last.

use engine_types::traffic::{FlowKey, Period, Reply, Totals};

use crate::totals::{is_refused, sum};

/// Up to each age, counts are kept in slices of this length. All older ones are one slice. In seconds.
const SLICES: [(u64, u64); 3] = [(65, 5), (16 * 60, 60), (25 * 3600, 3600)];
/// An answer may be on its way for this many seconds.
const PATIENCE: u64 = 2;

#[derive(Debug, Default)]
pub(crate) struct History {
    /// The oldest first.
    slices: Vec<Totals>,
    reply: Reply,
    /// The time of the first attempt after that reply.
    silent_since: Option<u64>,
    /// Each packet of a ping is an attempt. TCP's empty acknowledgements are not counted, so silence after its data means nothing.
    expects_echoes: bool,
}

impl History {
    pub fn new(key: &FlowKey) -> Self {
        Self {
            expects_echoes: key.protocol == "icmp",
            ..Self::default()
        }
    }

    pub fn add(&mut self, more: Totals) {
        if more.answered == 0 && more.refused > 0 {
            self.reply = Reply::Refused;
            self.silent_since = None;
        } else if more.answered > 0 || more.received_bytes > 0 {
            self.reply = Reply::Answered;
            self.silent_since = None;
        } else if more.connections > 0 || self.expects_echoes {
            self.silent_since.get_or_insert(more.last_seen);
        }
        let now = more.last_seen;
        // Counts from before the clock was set back join the newest slice.
        let slice_of = |totals: &Totals| {
            let time = totals.last_seen.min(now);
            let &(_, length) = SLICES.iter().find(|(age, _)| now - time <= *age)?;
            Some((length, time / length))
        };
        self.slices.push(more);
        self.slices.dedup_by(|later, earlier| {
            let is_same = slice_of(later) == slice_of(earlier);
            if is_same {
                *earlier = Totals {
                    last_seen: later.last_seen,
                    ..sum(*earlier, *later)
                };
            }
            is_same
        });
    }

    /// `None` if the flow had no packets in the period.
    pub fn totals(&self, key: &FlowKey, period: Period, now: u64) -> Option<Totals> {
        let start = period
            .seconds
            .map_or(0, |seconds| now.saturating_sub(seconds));
        let last_seen = self.slices.last()?.last_seen;
        if last_seen < start {
            return None;
        }
        let counted = self.slices.iter().copied();
        let counted = counted.filter(|slice| !period.limits_counts || slice.last_seen >= start);
        let totals = counted.reduce(sum)?;
        Some(Totals {
            reply: self.reply(key, &totals, now),
            idle_seconds: now.saturating_sub(last_seen),
            ..totals
        })
    }

    fn reply(&self, key: &FlowKey, totals: &Totals, now: u64) -> Reply {
        // Datagrams need no answer. If a task's packets to its own service are routed back to it, the answers take its loopback.
        let is_own = !key.from.service.is_empty() && key.from.service == key.to.service;
        let expects_answer = matches!(&*key.protocol, "tcp" | "icmp") && !is_own;
        if expects_answer
            && self
                .silent_since
                .is_some_and(|since| since + PATIENCE <= now)
        {
            return Reply::NoAnswer;
        }
        if self.reply == Reply::Refused && key.protocol == "udp" && !is_refused(key, totals) {
            return Reply::Unknown;
        }
        self.reply
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::flow;

    const DAY: u64 = 86_400;

    fn last(seconds: u64) -> Period {
        Period {
            seconds: Some(seconds),
            limits_counts: true,
        }
    }

    #[test]
    fn a_period_has_its_own_counts_in_bounded_memory() {
        let key = flow("app", "db", 80, 0).key;
        let mut history = History::default();
        for second in 1..=3 * DAY {
            history.add(flow("app", "db", 80, second).totals);
            assert!(history.slices.len() <= 60);
        }
        let count = |period| history.totals(&key, period, 3 * DAY).unwrap().connections;
        for (seconds, slack) in [(10, 5), (60, 5), (900, 60), (7200, 3600), (DAY, 3600)] {
            let counted = count(last(seconds));
            assert!((seconds..=seconds + slack).contains(&counted), "{counted}");
        }
        assert_eq!(count(Period::default()), 3 * DAY);
        let all_counts = Period {
            limits_counts: false,
            ..last(60)
        };
        assert_eq!(count(all_counts), 3 * DAY);
        assert_eq!(history.totals(&key, last(60), 3 * DAY + 61), None);
    }

    #[test]
    fn a_clock_that_is_set_back_leaves_no_flow_in_the_future() {
        let key = flow("app", "db", 80, 0).key;
        let mut history = History::default();
        for second in [DAY, DAY + 10, 100] {
            history.add(flow("app", "db", 80, second).totals);
        }
        let totals = history.totals(&key, Period::default(), 130).unwrap();
        assert_eq!((totals.connections, totals.idle_seconds), (3, 30));
    }

    #[test]
    fn the_reply_is_the_latest_one() {
        // One attempt in each second: answered, refused, or neither. A dot is a further packet, and a space is none.
        for (protocol, attempts, expected) in [
            ("tcp", "a", Reply::Answered),
            ("tcp", "aar", Reply::Refused),
            ("tcp", "rra", Reply::Answered),
            ("tcp", "-", Reply::Unknown),
            ("tcp", "-  ", Reply::NoAnswer),
            ("tcp", "aa-", Reply::Answered),
            ("tcp", "aa---", Reply::NoAnswer),
            ("tcp", "---a  ", Reply::Answered),
            ("icmp", "-  ", Reply::NoAnswer),
            ("icmp", "a...", Reply::NoAnswer),
            ("tcp", "a...", Reply::Answered),
            ("udp", "----", Reply::Unknown),
            ("udp", "rr", Reply::Refused),
            ("udp", "r---", Reply::Unknown),
        ] {
            let mut key = flow("app", "db", 80, 0).key;
            key.protocol = protocol.into();
            let mut history = History::new(&key);
            for (second, attempt) in (1..).zip(attempts.chars()) {
                if attempt != ' ' {
                    history.add(Totals {
                        connections: (attempt != '.').into(),
                        answered: (attempt == 'a').into(),
                        refused: (attempt == 'r').into(),
                        first_seen: second,
                        last_seen: second,
                        ..Totals::default()
                    });
                }
            }
            let totals = history.totals(&key, Period::default(), attempts.len() as u64);
            assert_eq!(totals.unwrap().reply, expected, "{protocol} {attempts:?}");
        }
    }
}
