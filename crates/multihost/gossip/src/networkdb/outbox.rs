//! Which of this node's entries each peer has yet to get.
//!
//! Nothing is queued. For a peer that is behind there is a cursor into this node's entries, so it only ever gets their present
//! state, however long it was unreachable. It gets a few datagrams at a time, and more as its receipts arrive.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::{Duration, Instant},
};

use prost::Message as _;
use retry::Backoff;

use super::table::Share;
use crate::wire::sync::{Push, Receipt};

/// Time between two announcements, so that a burst of changes shares datagrams.
const INTERVAL: Duration = Duration::from_millis(20);
/// The pauses before repetitions. They get no jitter: peers that are due together share one push.
const EAGER_RETRY: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_millis(800));
/// The pause after `EAGER_TRIES`. By then the failure detector knows, and tells when the peer is
/// back.
const LATE_PAUSE: Duration = Duration::from_secs(10);
const EAGER_TRIES: u32 = 10;
/// Datagrams without a receipt: at first and after a loss, and at most.
const FIRST_WINDOW: usize = 2;
const MAX_WINDOW: usize = 32;
/// Room for events in a datagram.
const ROOM: usize = 1250;

/// Lamport times above the first, up to the second. An empty range stands for a check.
type Range = (u64, u64);

/// One network's outbox. It has no I/O and no clock.
#[derive(Debug)]
pub struct Outbox {
    /// Peers without a cursor have all entries up to this Lamport time.
    announced: u64,
    next_announcement: Instant,
    cursors: BTreeMap<Arc<str>, Cursor>,
    /// The `at` of all cursors.
    timers: BTreeSet<(Instant, Arc<str>)>,
}

#[derive(Debug)]
struct Cursor {
    sent: u64,
    unconfirmed: Vec<Range>,
    /// Once the peer has everything, ask whether its digest is ours.
    check: bool,
    window: usize,
    tries: u32,
    /// When to repeat what is unconfirmed.
    retry_at: Option<Instant>,
    /// When to look at the cursor next. `None` while the peer has failed.
    at: Option<Instant>,
}

impl Outbox {
    pub fn new(now: Instant) -> Self {
        Self {
            announced: 0,
            next_announcement: now,
            cursors: BTreeMap::new(),
            timers: BTreeSet::new(),
        }
    }

    /// A peer is new in the network, or was unreachable: it may lack any entry.
    pub fn check(&mut self, now: Instant, peer: &str) {
        self.cursor(peer).check = true;
        self.hurry(now, peer);
    }

    /// Repeats at once what a peer has not confirmed.
    pub fn hurry(&mut self, now: Instant, peer: &str) {
        if let Some(cursor) = self.cursors.get_mut(peer) {
            (cursor.tries, cursor.retry_at) = (0, Some(now));
            self.set_timer(peer, Some(now));
        }
    }

    /// Whether several repetitions to the peer have gone unanswered.
    pub fn is_stalled(&self, peer: &str) -> bool {
        self.cursors
            .get(peer)
            .is_some_and(|cursor| cursor.tries > 2)
    }

    /// The peers that are behind.
    pub fn waiting(&self) -> impl Iterator<Item = &Arc<str>> {
        self.cursors.keys()
    }

    pub fn remove(&mut self, peer: &str) {
        self.set_timer(peer, None);
        self.cursors.remove(peer);
    }

    pub fn handle_receipt(&mut self, now: Instant, receipt: &Receipt) {
        let peer = receipt.node_name.as_str();
        let Some(cursor) = self.cursors.get_mut(peer) else {
            return;
        };
        let range = (receipt.after, receipt.upto);
        match (
            receipt.equal,
            cursor.unconfirmed.iter().position(|r| *r == range),
        ) {
            (Some(equal), _) if cursor.check => {
                cursor.check = false;
                if !equal {
                    (cursor.sent, cursor.unconfirmed) = (0, Vec::new());
                }
            }
            (None, Some(at)) => {
                cursor.unconfirmed.remove(at);
                cursor.window = MAX_WINDOW.min(cursor.window + 1);
            }
            _ => return,
        }
        cursor.tries = 0;
        if cursor.unconfirmed.is_empty() {
            cursor.retry_at = None;
            if cursor.sent >= self.announced && !cursor.check {
                return self.remove(peer);
            }
        }
        self.set_timer(peer, Some(now));
    }

    /// When to call [`Self::announce`].
    pub fn announcement_due(&self, own: &Share) -> Option<Instant> {
        (own.newest() > self.announced).then_some(self.next_announcement)
    }

    /// When to call [`Self::announce`] or [`Self::poll`].
    pub fn poll_timeout(&self, own: &Share) -> Option<Instant> {
        let timer = self.timers.first().map(|(at, _)| *at);
        timer.into_iter().chain(self.announcement_due(own)).min()
    }

    /// Has the entries that were written since the last call sent to all these peers.
    pub fn announce<'a>(
        &mut self,
        now: Instant,
        own: &Share,
        peers: impl Iterator<Item = &'a str>,
    ) {
        for peer in peers {
            self.cursor(peer);
            self.set_timer(peer, Some(now));
        }
        self.announced = own.newest();
        self.next_announcement = now + INTERVAL;
    }

    /// Returns the pushes that are due, each with its receivers. `header` has the sender and the network. Peers that have failed
    /// get none until [`Self::check`].
    pub fn poll(
        &mut self,
        now: Instant,
        own: &Share,
        header: &Push,
        is_active: impl Fn(&str) -> bool,
    ) -> Vec<(Push, Vec<Arc<str>>)> {
        let mut pushes = Pushes {
            now,
            own,
            header,
            by_range: BTreeMap::new(),
            ends: BTreeMap::new(),
        };
        let due = self.timers.iter().take_while(|(at, _)| *at <= now);
        let due: Vec<Arc<str>> = due.map(|(_, peer)| peer.clone()).collect();
        for peer in due {
            let Some(cursor) = self.cursors.get_mut(&peer).filter(|_| is_active(&peer)) else {
                self.set_timer(&peer, None);
                continue;
            };
            let is_retry = cursor.retry_at.is_some_and(|at| at <= now);
            if is_retry {
                cursor.window = FIRST_WINDOW;
                cursor
                    .unconfirmed
                    .iter()
                    .for_each(|range| pushes.add(*range, &peer));
            }
            while cursor.sent < self.announced && cursor.unconfirmed.len() < cursor.window {
                let range = (cursor.sent, pushes.end(cursor.sent, self.announced));
                pushes.add(range, &peer);
                cursor.unconfirmed.push(range);
                cursor.sent = range.1;
            }
            if cursor.check && cursor.unconfirmed.is_empty() && cursor.sent == own.newest() {
                pushes.add((cursor.sent, cursor.sent), &peer);
            }
            if is_retry || cursor.retry_at.is_none() {
                cursor.retry_at = Some(now + pause(cursor.tries));
                cursor.tries = cursor.tries.saturating_add(1);
            }
            match cursor
                .retry_at
                .filter(|_| cursor.check || !cursor.unconfirmed.is_empty())
            {
                Some(at) => self.set_timer(&peer, Some(at)),
                None => self.remove(&peer),
            }
        }
        pushes.by_range.into_values().collect()
    }

    fn cursor(&mut self, peer: &str) -> &mut Cursor {
        self.cursors.entry(peer.into()).or_insert(Cursor {
            sent: self.announced,
            unconfirmed: Vec::new(),
            check: false,
            window: FIRST_WINDOW,
            tries: 0,
            retry_at: None,
            at: None,
        })
    }

    fn set_timer(&mut self, peer: &str, at: Option<Instant>) {
        let Some(cursor) = self.cursors.get_mut(peer) else {
            return;
        };
        let peer: Arc<str> = peer.into();
        if let Some(former) = std::mem::replace(&mut cursor.at, at) {
            self.timers.remove(&(former, peer.clone()));
        }
        self.timers.extend(at.map(|at| (at, peer)));
    }
}

fn pause(tries: u32) -> Duration {
    if tries < EAGER_TRIES {
        EAGER_RETRY.after(tries).exact_pause()
    } else {
        LATE_PAUSE
    }
}

/// The pushes of one moment. Most peers get the same ones, which are encoded once.
struct Pushes<'a> {
    now: Instant,
    own: &'a Share,
    header: &'a Push,
    by_range: BTreeMap<Range, (Push, Vec<Arc<str>>)>,
    /// Where the datagram ends that begins after a time.
    ends: BTreeMap<u64, u64>,
}

impl Pushes<'_> {
    fn add(&mut self, (after, upto): Range, peer: &Arc<str>) {
        let (_, peers) = self.by_range.entry((after, upto)).or_insert_with(|| {
            let entries = self
                .own
                .after(after)
                .take_while(|entry| entry.l_time <= upto);
            let events = entries.map(|entry| entry.event(self.now, &self.header.network_id));
            let push = Push {
                after,
                upto,
                events: events.map(|event| event.encode_to_vec()).collect(),
                digest: (after == upto).then(|| self.own.digest()),
                ..self.header.clone()
            };
            (push, Vec::new())
        });
        peers.push(peer.clone());
    }

    /// Returns how far a datagram reaches. It has at least one entry, however long that is.
    fn end(&mut self, after: u64, last: u64) -> u64 {
        *self.ends.entry(after).or_insert_with(|| {
            let (mut end, mut used) = (after, 0);
            for entry in self
                .own
                .after(after)
                .take_while(|entry| entry.l_time <= last)
            {
                used += entry.event(self.now, &self.header.network_id).encoded_len() + 3;
                if used > ROOM && end > after {
                    return end;
                }
                end = entry.l_time;
            }
            last
        })
    }
}
