//! The queue of messages to gossip, and the timing and targets of gossip rounds.
//!
//! As in memberlist, each message is sent a number of times that grows with the logarithm of the cluster size, the least
//! sent messages go first, and a newer message about the same subject replaces the older one.

use std::{
    cmp::Reverse,
    collections::BTreeMap,
    time::{Duration, Instant},
};

use bytes::Bytes;
use rand::{rngs::StdRng, seq::SliceRandom};

/// memberlist's `RetransmitMult`.
const RETRANSMIT_MULT: u32 = 4;

/// In a small cluster memberlist stops after 0.6 s, before the failure detector can notice that nobody received the message.
/// Eight rounds of 200 ms take longer than the interval between two probes, so there is no such gap.
const MIN_TRANSMITS: u32 = 8;

/// Limits the queue of a node that has nobody to send to. Peers that join later get dropped messages by bulk sync.
const MAX_QUEUED: usize = 8192;

/// Sort order of the queue: transmissions so far, then longest first, then newest first.
type Rank = (u32, Reverse<usize>, Reverse<u64>);

#[derive(Debug, Default)]
pub struct Queue {
    items: BTreeMap<Rank, (Option<String>, Bytes)>,
    by_name: BTreeMap<String, Rank>,
    last_id: u64,
}

impl Queue {
    /// Queues a message. If it has a name, it replaces the queued message of that name.
    pub fn push(&mut self, name: Option<String>, message: impl Into<Bytes>) {
        let message = message.into();
        self.last_id += 1;
        let rank = (0, Reverse(message.len()), Reverse(self.last_id));
        if let Some(name) = &name
            && let Some(old) = self.by_name.insert(name.clone(), rank)
        {
            self.items.remove(&old);
        }
        self.items.insert(rank, (name, message));
        if self.items.len() > MAX_QUEUED
            && let Some((_, (Some(name), _))) = self.items.pop_last()
        {
            self.by_name.remove(&name);
        }
    }

    pub fn len(&self) -> usize {
        self.items.len()
    }

    pub fn is_empty(&self) -> bool {
        self.items.is_empty()
    }

    /// Whether any message has not been sent at all yet.
    pub fn has_unsent(&self) -> bool {
        self.items
            .first_key_value()
            .is_some_and(|(rank, _)| rank.0 == 0)
    }

    /// Takes messages for one datagram in a cluster of `nodes` nodes. Each message uses its length plus `overhead` of
    /// `limit`.
    pub fn take(
        &mut self,
        round: Round,
        overhead: usize,
        limit: &mut usize,
        nodes: usize,
    ) -> Vec<Bytes> {
        let max_transmits = retransmit_limit(nodes);
        let mut out = Vec::new();
        let mut again = Vec::new();
        let Some((&(mut transmits, ..), _)) = self.items.first_key_value() else {
            return out;
        };
        while let Some(free) = limit.checked_sub(overhead).filter(|free| *free > 0) {
            let from = (transmits, Reverse(free), Reverse(u64::MAX));
            let Some((&rank, _)) = self.items.range(from..).next() else {
                break;
            };
            if round == Round::Unsent && rank.0 > 0 {
                break;
            }
            if rank.0 != transmits {
                // No other message with this number of transmissions fits: go on with the next number.
                transmits = rank.0;
                continue;
            }
            let Some((name, message)) = self.items.remove(&rank) else {
                break;
            };
            *limit -= overhead + message.len();
            out.push(message.clone());
            if rank.0 + 1 < max_transmits {
                again.push(((rank.0 + 1, rank.1, rank.2), name, message));
            } else if let Some(name) = name {
                self.by_name.remove(&name);
            }
        }
        for (rank, name, message) in again {
            if let Some(name) = &name {
                self.by_name.insert(name.clone(), rank);
            }
            self.items.insert(rank, (name, message));
        }
        out
    }
}

/// Which messages a round of gossip carries.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Round {
    /// Only messages that have not been sent yet.
    Unsent,
    All,
}

/// When to gossip: new messages go out almost at once, repetitions at memberlist's interval, no matter how many new messages
/// come in between.
#[derive(Debug)]
pub struct GossipSchedule {
    next_unsent: Instant,
    next_all: Instant,
}

impl GossipSchedule {
    /// memberlist's `GossipInterval`.
    const INTERVAL: Duration = Duration::from_millis(200);
    /// Interval between rounds of new messages, so that a burst of changes does not flood the network.
    const UNSENT_INTERVAL: Duration = Duration::from_millis(20);

    pub fn new(now: Instant) -> Self {
        Self {
            next_unsent: now,
            next_all: now,
        }
    }

    /// Returns when the next round is due.
    pub fn due(&self, has_unsent: bool) -> Instant {
        if has_unsent {
            self.next_unsent.min(self.next_all)
        } else {
            self.next_all
        }
    }

    /// Starts a round and returns its kind.
    pub fn start_round(&mut self, now: Instant) -> Round {
        self.next_unsent = now + Self::UNSENT_INTERVAL;
        if now < self.next_all {
            return Round::Unsent;
        }
        self.next_all = now + Self::INTERVAL;
        Round::All
    }

    /// Delays the next round, because there is no node to gossip with.
    pub fn postpone(&mut self, now: Instant) {
        self.next_unsent = now + Self::INTERVAL;
        self.next_all = self.next_unsent;
    }
}

fn retransmit_limit(nodes: usize) -> u32 {
    let scaled = RETRANSMIT_MULT * ((nodes + 1) as f64).log10().ceil() as u32;
    scaled.max(MIN_TRANSMITS)
}

/// Returns up to `count` random elements of `from`.
pub fn pick<T>(rng: &mut StdRng, mut from: Vec<T>, count: usize) -> Vec<T> {
    let rest = from.len().saturating_sub(count);
    // `partial_shuffle` puts the chosen elements at the end.
    let _ = from.partial_shuffle(rng, count);
    from.split_off(rest)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn round(queue: &mut Queue, mut limit: usize) -> Vec<Bytes> {
        queue.take(Round::All, 2, &mut limit, 3)
    }

    #[test]
    fn a_message_is_sent_at_least_eight_times() {
        let mut queue = Queue::default();
        queue.push(None, "once");
        for _ in 0..8 {
            assert_eq!(round(&mut queue, 100), ["once"]);
        }
        assert!(queue.is_empty());
    }

    #[test]
    fn a_newer_message_replaces_the_one_with_the_same_name() {
        let mut queue = Queue::default();
        queue.push(Some("a".into()), "old");
        round(&mut queue, 100);
        queue.push(Some("a".into()), "new");
        assert!(queue.has_unsent());
        assert_eq!(round(&mut queue, 100), ["new"]);
        assert_eq!(queue.len(), 1);
    }

    #[test]
    fn messages_are_ordered_by_transmits_then_length() {
        let mut queue = Queue::default();
        queue.push(None, "sent before");
        round(&mut queue, 100);
        queue.push(None, "ab");
        queue.push(None, "abc");
        queue.push(None, "far too long for this round");
        assert_eq!(round(&mut queue, 10), ["abc", "ab"]);
        assert!(queue.has_unsent());
    }

    #[test]
    fn new_messages_do_not_speed_up_repetitions() {
        let (mut queue, start) = (Queue::default(), Instant::now());
        let mut schedule = GossipSchedule::new(start);
        assert_eq!(schedule.start_round(start), Round::All);
        queue.push(None, "old");
        round(&mut queue, 100);
        queue.push(None, "new");
        assert_eq!(
            schedule.due(queue.has_unsent()) - start,
            GossipSchedule::UNSENT_INTERVAL
        );
        let soon = start + GossipSchedule::UNSENT_INTERVAL;
        assert_eq!(
            queue.take(schedule.start_round(soon), 2, &mut 100, 3),
            ["new"]
        );
        assert_eq!(
            schedule.due(queue.has_unsent()) - start,
            GossipSchedule::INTERVAL
        );
        assert_eq!(
            schedule.start_round(start + GossipSchedule::INTERVAL),
            Round::All
        );
    }

    #[test]
    fn the_queue_is_bounded() {
        let mut queue = Queue::default();
        for i in 0..2 * MAX_QUEUED {
            queue.push(Some(i.to_string()), "x");
        }
        assert_eq!(queue.len(), MAX_QUEUED);
        assert_eq!(queue.by_name.len(), MAX_QUEUED);
    }
}
