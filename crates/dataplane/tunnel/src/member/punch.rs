//! When two nodes exchange their addresses and punch holes: a core without I/O.
//!
//! A Linux NAT without an input filter tracks a packet that comes before its own host has sent one.
//! It then gives that host another port, until the entry has been unused for 30 seconds. So both
//! nodes first open their NATs with packets that expire on the way, and failed rounds are followed
//! by a longer silence than that. The nodes take the steps of a round in turn.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

/// A round that has lost a message begins again after this time and two round trips.
const ROUND_TIMEOUT: Duration = Duration::from_secs(1);
const SECOND_ROUND: Duration = Duration::from_secs(5);
const LATER_ROUNDS: Duration = Duration::from_secs(40);
/// Limits the packets that a peer can cause.
const STEP_EVERY: Duration = Duration::from_millis(200);
/// Passes one router.
pub const SHORTEST_TTL: u8 = 2;
/// Passes a home router and a provider's NAT.
pub const LONGEST_TTL: u8 = 4;

/// What the receiver of an offer does with the addresses in it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Step {
    OpenFirstNat,
    OpenAllNats,
    Ping,
}

pub const STEPS: [Step; 5] = [
    Step::OpenFirstNat,
    Step::OpenFirstNat,
    Step::OpenAllNats,
    Step::Ping,
    Step::Ping,
];

/// The addresses at which a node might be reached.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Addresses {
    pub local: Vec<SocketAddr>,
    /// Its addresses outside a NAT, as relays see them.
    pub reflexive: Vec<SocketAddr>,
}

impl Addresses {
    /// The limit for each of the two lists.
    pub const MOST: usize = 8;

    pub fn all(&self) -> impl Iterator<Item = SocketAddr> {
        self.local.iter().chain(&self.reflexive).copied()
    }

    pub fn changes_ports(&self) -> bool {
        let port = self.local.first().map(SocketAddr::port);
        self.reflexive
            .iter()
            .any(|outer| Some(outer.port()) != port)
    }
}

#[derive(Default)]
pub struct Punch {
    pub theirs: Addresses,
    /// When the first round since the last change was completed.
    first: Option<Instant>,
    next: Option<Instant>,
    taken: [Option<Instant>; STEPS.len()],
    was_direct: bool,
    moves: u32,
}

impl Punch {
    /// Starts afresh if the direct path is lost, or if the count of this node's `moves` has grown.
    pub fn observe(&mut self, is_direct: bool, moves: u32) {
        if (self.was_direct && !is_direct) || self.moves != moves {
            self.first = None;
            self.next = None;
        }
        self.was_direct = is_direct;
        self.moves = moves;
    }

    /// Returns whether to begin a round.
    pub fn poll(&mut self, now: Instant, round_trip: Duration) -> bool {
        let is_due = self.next.is_none_or(|at| now >= at);
        if is_due {
            self.next = Some(now + ROUND_TIMEOUT + 2 * round_trip);
        }
        is_due
    }

    pub fn handle_offer(&mut self, now: Instant, step: u8, theirs: &Addresses) -> Option<Step> {
        let taken = self.taken.get_mut(usize::from(step))?;
        if taken.is_some_and(|at| now < at + STEP_EVERY) {
            return None;
        }
        *taken = Some(now);
        self.theirs.clone_from(theirs);
        let step = STEPS[usize::from(step)];
        if step == Step::Ping {
            self.first.get_or_insert(now);
            let pause = if self.has_failed(now) {
                LATER_ROUNDS
            } else {
                SECOND_ROUND
            };
            self.next = Some(now + pause);
        }
        Some(step)
    }

    /// Whether the first round has had its time.
    pub fn has_failed(&self, now: Instant) -> bool {
        self.first.is_some_and(|at| now >= at + SECOND_ROUND / 2)
    }
}

/// The number of hops to a relay. All NATs of this node are nearer than that.
#[derive(Default)]
pub struct Distance {
    /// The reflexive address for which it is measured.
    from: Option<SocketAddr>,
    probed: Option<Instant>,
    least_ttl: Option<u8>,
}

impl Distance {
    /// The TTLs of the probes. Each is there twice, as one may be lost.
    pub const PROBES: [u8; 5] = [
        SHORTEST_TTL + 1,
        SHORTEST_TTL + 1,
        LONGEST_TTL,
        LONGEST_TTL,
        64,
    ];

    /// Returns whether to send the probes.
    pub fn poll(&mut self, now: Instant, reflexive: SocketAddr) -> bool {
        if self.from.replace(reflexive) != Some(reflexive) {
            self.least_ttl = None;
        }
        let is_due =
            self.least_ttl.is_none() && self.probed.is_none_or(|at| now >= at + ROUND_TIMEOUT);
        if is_due {
            self.probed = Some(now);
        }
        is_due
    }

    pub fn handle_answer(&mut self, ttl: u8) {
        self.least_ttl = Some(self.least_ttl.map_or(ttl, |least| least.min(ttl)));
    }

    /// The TTL for [`Step::OpenAllNats`].
    pub fn opening_ttl(&self) -> Option<u8> {
        Some(
            self.least_ttl?
                .saturating_sub(1)
                .clamp(SHORTEST_TTL, LONGEST_TTL),
        )
    }
}
