//! Another host: its paths, and what has been exchanged with it. All of this stays when its keys change.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::atomic::{AtomicU16, AtomicU64, Ordering};
use std::time::Instant;

use parking_lot::{Mutex, MutexGuard};

use crate::config::PeerStatus;
use crate::counter::Counters;
use crate::endpoints::{Current, Paths};
use crate::esp::Opened;
use crate::replay::{FAR_AHEAD, Window};
use crate::wire::Endpoint;

/// How far the packets that arrive first in a session may be out of order.
pub const REORDERED: u64 = 256;

/// Why a packet to or from a peer was dropped.
#[derive(Clone, Copy, Debug)]
pub enum Reason {
    /// The peer does not answer.
    Unreachable,
    /// This host does not have the key.
    UnknownKey,
    /// It was changed on its way, or somebody else made it.
    Forged,
    /// It was received before, or is much older than others.
    Repeated,
}

/// [`Reason`]s for users, in the same order.
const REASONS: [&str; 4] = ["unreachable", "unknown key", "forged", "repeated"];

pub struct Peer {
    pub address: Ipv4Addr,
    /// The numbers of the first and of the next packet to it.
    first: u64,
    pub next: AtomicU64,
    received: Mutex<Received>,
    paths: Mutex<Paths>,
    seen_at: Mutex<Option<SocketAddr>>,
    sent_bytes: AtomicU64,
    fragment_id: AtomicU16,
    /// By [`Reason`].
    dropped: [AtomicU64; REASONS.len()],
}

#[derive(Default)]
struct Received {
    /// The last packets; `None` until one of them is known to be fresh. A sender's numbers go up, whichever key they are for.
    window: Option<Box<Window>>,
    heard: Option<Instant>,
    packets: u64,
    bytes: u64,
}

impl Peer {
    pub fn new(address: Ipv4Addr, counters: &Counters) -> Self {
        let first = counters.unused();
        Self {
            address,
            first,
            next: first.into(),
            received: Mutex::default(),
            paths: Mutex::default(),
            seen_at: Mutex::default(),
            sent_bytes: AtomicU64::default(),
            fragment_id: AtomicU16::default(),
            dropped: Default::default(),
        }
    }

    /// A node of a swarm, which is pinged only on demand.
    pub fn lazy(address: Ipv4Addr, counters: &Counters) -> Self {
        Self {
            paths: Paths::lazy().into(),
            ..Self::new(address, counters)
        }
    }

    pub fn next_fragment_id(&self) -> u16 {
        self.fragment_id.fetch_add(1, Ordering::Relaxed)
    }

    /// Takes the number for the next packet. Returns `None` if it must not be used yet.
    pub fn next_number(&self, counters: &Counters) -> Option<u64> {
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        counters.claim(number).then_some(number)
    }

    /// Notes an authentic packet. Returns whether it is new; otherwise only messages between
    /// tunnels may be used.
    ///
    /// No packet is known to be new until the peer has answered a ping.
    pub fn accept(&self, number: u64, opened: &Opened, now: Instant) -> bool {
        let mut received = self.received.lock();
        let window = received.window.as_mut();
        let window = window.filter(|window| window.is_new(number));
        let is_new = window.map(|window| window.insert(number)).is_some();
        received.heard = Some(now);
        received.packets += 1;
        received.bytes += opened.data.len() as u64;
        is_new
    }

    /// The highest number received, once a packet was known to be fresh.
    pub fn highest(&self) -> Option<u64> {
        self.received.lock().window.as_deref().map(Window::highest)
    }

    /// Begins to accept the numbers after `last`, unless packets are accepted already.
    pub fn begin_window(&self, last: u64) {
        self.received
            .lock()
            .window
            .get_or_insert_with(|| Window::after(last).into());
    }

    /// Follows a peer whose fresh packet shows that it has started again with lower numbers.
    /// Returns whether it has.
    pub fn rewind_window(&self, fresh: u64) -> bool {
        let mut received = self.received.lock();
        let window = received.window.as_deref_mut();
        let window = window.filter(|window| window.is_far_ahead_of(fresh));
        window
            .map(|window| *window = Window::after(fresh))
            .is_some()
    }

    /// Continues after the highest number that the peer has received. If that is ahead, this host
    /// was restored from a snapshot. If the gap is wider, the peer starts a new window instead.
    pub fn skip_used_numbers(&self, highest: u64) {
        let next = self.next.load(Ordering::Relaxed);
        if (next..=next + FAR_AHEAD).contains(&highest) {
            self.next.fetch_max(highest + 1, Ordering::Relaxed);
        }
    }

    pub fn set_seen_at(&self, address: SocketAddr) {
        *self.seen_at.lock() = Some(address);
    }

    /// Counts a packet that was dropped.
    pub fn count_dropped(&self, reason: Reason) {
        add(&self.dropped[reason as usize], 1);
    }

    /// The bytes in both directions.
    pub fn bytes(&self) -> u64 {
        self.sent_bytes.load(Ordering::Relaxed) + self.received.lock().bytes
    }

    pub fn count_sent(&self, bytes: usize) {
        add(&self.sent_bytes, bytes);
    }

    pub fn paths(&self) -> MutexGuard<'_, Paths> {
        self.paths.lock()
    }

    pub fn current(&self) -> Option<Current> {
        self.paths().current()
    }

    pub fn status(&self) -> PeerStatus {
        let current = self.current();
        let received = self.received.lock();
        let load = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        let dropped = REASONS.iter().zip(&self.dropped);
        let dropped = dropped.map(|(reason, count)| (reason.to_string(), load(count)));
        PeerStatus {
            address: self.address,
            endpoint: current
                .and_then(|current| current.route.endpoint())
                .map(Endpoint::address),
            relayed: current.is_some_and(|current| current.relayed),
            seen_at: *self.seen_at.lock(),
            last_heard: received.heard.map(|at| at.elapsed()),
            round_trip: current.map(|current| current.round_trip),
            sent_packets: load(&self.next) - self.first,
            sent_bytes: load(&self.sent_bytes),
            received_packets: received.packets,
            received_bytes: received.bytes,
            dropped: dropped.filter(|(_, count)| *count > 0).collect(),
            path: None,
        }
    }
}

fn add(counter: &AtomicU64, more: usize) {
    counter.fetch_add(more as u64, Ordering::Relaxed);
}
