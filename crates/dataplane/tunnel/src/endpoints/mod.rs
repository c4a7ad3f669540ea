//! Which address to send a peer's packets to: a core without I/O.
//!
//! An address is only used once the peer has answered a ping there, so a wrong or forged one does no harm. In an encrypted overlay
//! network, pings go to
//!
//! * the address in use, every three seconds, which is also the keepalive for NAT;
//! * all other addresses of the peer while that one does not answer.
//!
//! `lazy` has the schedule for `anywhere` and meshes, whose paths can also lead through a relay.

mod demand;
pub mod lazy;
mod narrow;
pub mod trial;

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use crate::wire::Endpoint;
use demand::Demand;

const PING_EVERY: Duration = Duration::from_secs(3);
/// An answer that takes longer is taken for lost.
const ANSWER_WITHIN: Duration = Duration::from_secs(1);
/// Without an answer for so long, an address is given up even if there is no other.
const DEAD_AFTER: Duration = Duration::from_secs(10);
/// Addresses that were learned from packets.
const MAX_LEARNED: usize = 8;
const MAX_UNANSWERED: usize = 8;
/// A swarm repeats its pings four times as often.
const MAX_UNANSWERED_LAZY: usize = 4 * MAX_UNANSWERED;

#[derive(Debug, Default)]
pub struct Paths {
    paths: BTreeMap<Route, PathState>,
    current: Option<Route>,
    /// The schedule is that of a swarm. Only that uses the following fields.
    is_lazy: bool,
    /// Since when a path is being looked for.
    search: Option<Instant>,
    pub demand: Demand,
    /// See [`Self::link`].
    link: Option<Route>,
    link_search: Option<Instant>,
    trial: Trial,
}

/// Kinds of paths, the best first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Rank {
    Lan,
    Direct,
    Relayed,
    Tcp,
    RelayedOverTcp,
}

/// Identifies a path.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Route {
    At(Endpoint),
    /// Over the link to the relay with this virtual address.
    Via(Ipv4Addr),
}

impl Route {
    pub fn endpoint(self) -> Option<Endpoint> {
        match self {
            Self::At(endpoint) => Some(endpoint),
            Self::Via(_) => None,
        }
    }

    pub fn relay(self) -> Option<Ipv4Addr> {
        match self {
            Self::At(_) => None,
            Self::Via(relay) => Some(relay),
        }
    }
}

impl From<SocketAddr> for Route {
    fn from(address: SocketAddr) -> Self {
        Self::At(address.into())
    }
}

/// Why an address is known, from the weakest evidence that it is the peer's own to the strongest.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Origin {
    /// The path leads through another host.
    Relay,
    /// The peer sent a packet from there.
    #[default]
    Learned,
    /// The peer named it.
    Offered,
    /// The daemon named it.
    Configured,
}

#[derive(Clone, Debug, Default)]
struct PathState {
    origin: Origin,
    /// When the last ping was sent.
    pinged: Option<Instant>,
    /// Numbers and times of the last pings without an answer.
    unanswered: Vec<(u64, Instant)>,
    /// When the first ping was sent that has not been answered.
    waiting_since: Option<Instant>,
    answered: Option<Instant>,
    round_trip: Duration,
    /// How many more pings it gets without any demand, unless it answers.
    tries: u8,
    is_lan: bool,
    verdict: Verdict,
    lost_searches: Option<LostSearches>,
    has_tcp_hop: bool,
    /// Where the peer saw the last ping come from.
    seen_at: Option<SocketAddr>,
}

/// The state of the module `trial`.
#[derive(Debug, Default)]
struct Trial {
    number: u8,
    began: Option<Instant>,
    /// It is empty between trials.
    trains: Vec<Train>,
    /// When the bytes to and from the peer were last counted, and their number.
    counted: Option<(Instant, u64)>,
    is_loaded: bool,
}

#[derive(Debug)]
struct Train {
    route: Route,
    answers: u32,
    took: Duration,
}

/// The searches for a path's MTU of which no probe has arrived. See the module `narrow`.
#[derive(Clone, Copy, Debug)]
struct LostSearches {
    count: u8,
    last: Instant,
}

/// The result of a path's trials.
#[derive(Clone, Debug, Default)]
struct Verdict {
    tried: Option<Instant>,
    cost: Duration,
    strikes: u8,
}

impl PathState {
    fn is_alive(&self, now: Instant) -> bool {
        self.answered.is_some_and(|at| now < at + DEAD_AFTER)
    }

    /// An answer takes much longer than the last one did.
    fn is_overdue(&self, now: Instant) -> bool {
        let expected = 3 * self.round_trip + ANSWER_WITHIN / 10;
        self.waiting_since
            .is_some_and(|since| now > since + expected)
    }

    /// It is alive and has missed no ping.
    fn is_good(&self, now: Instant) -> bool {
        let in_time = |since: Instant| now < since + ANSWER_WITHIN;
        self.is_alive(now) && self.waiting_since.is_none_or(in_time)
    }
}

/// How a peer is reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Current {
    pub route: Route,
    pub rank: Rank,
    /// The address is another host's, which passes packets on.
    pub relayed: bool,
    pub round_trip: Duration,
}

impl Paths {
    /// Replaces the addresses that the daemon knows.
    pub fn configure(&mut self, addresses: impl IntoIterator<Item = impl Into<Route>>) {
        for path in self.paths.values_mut() {
            if path.origin == Origin::Configured {
                path.origin = Origin::Learned;
            }
        }
        for address in addresses {
            self.paths.entry(address.into()).or_default().origin = Origin::Configured;
        }
    }

    /// An unknown address counts as [`Origin::Relay`].
    pub fn origin(&self, route: impl Into<Route>) -> Origin {
        self.paths
            .get(&route.into())
            .map_or(Origin::Relay, |path| path.origin)
    }

    pub fn current(&self) -> Option<Current> {
        self.describe(self.current?)
    }

    /// The best path without a relay. Only that carries the packets of others, so that none goes
    /// in circles.
    pub fn link(&self) -> Option<Current> {
        self.describe(self.link.or(self.current)?)
            .filter(|path| !path.relayed)
    }

    fn describe(&self, route: Route) -> Option<Current> {
        let path = self.paths.get(&route)?;
        Some(Current {
            route,
            rank: path.rank(route),
            relayed: path.origin == Origin::Relay,
            round_trip: path.round_trip,
        })
    }

    /// Handles a ping of the peer, which came from this address. If that is new, the next [`Self::poll`] tries it, and checks
    /// the current address, which the peer may have left. Returns whether to poll at once.
    pub fn handle_ping(&mut self, from: SocketAddr) -> bool {
        let from = Route::from(from);
        if let Some(path) = self.paths.get_mut(&from) {
            // The peer may only now have learned of this host: an earlier ping was in vain.
            let is_waiting = self.current.is_none();
            path.pinged = path.pinged.filter(|_| !is_waiting);
            return is_waiting;
        }
        let learned = self
            .paths
            .values()
            .filter(|path| path.origin != Origin::Configured);
        if learned.count() >= MAX_LEARNED {
            return false;
        }
        self.paths.entry(from).or_default();
        self.check_current();
        true
    }

    /// Handles a new packet with data. If that comes from another address than the current one, the peer may have moved: both
    /// are pinged, and the packets' address is taken as soon as only that has answered. Returns whether to poll at once.
    pub fn handle_data(&mut self, now: Instant, from: SocketAddr) -> bool {
        let route = Route::from(from);
        if self.current == Some(route) {
            return false;
        }
        let current = self.current.and_then(|at| self.paths.get(&at));
        let is_overdue = current.is_some_and(|path| path.is_overdue(now));
        let Some(path) = self.paths.get_mut(&route) else {
            return self.handle_ping(from);
        };
        if is_overdue && path.is_good(now) {
            self.current = Some(route);
            return false;
        }
        let is_due = path
            .pinged
            .take_if(|at| now >= *at + ANSWER_WITHIN)
            .is_some();
        if is_due {
            self.check_current();
        }
        is_due
    }

    /// Has the next [`Self::poll`] ping the current address.
    pub fn check_current(&mut self) {
        let current = self.current.and_then(|at| self.paths.get_mut(&at));
        if let Some(current) = current {
            current.pinged = None;
        }
    }

    /// Whether the peer has answered at this address lately.
    pub fn is_alive(&self, now: Instant, route: Route) -> bool {
        self.paths
            .get(&route)
            .is_some_and(|path| path.is_usable(now))
    }

    /// Notes that a ping with this number has been sent.
    pub fn pinged(&mut self, now: Instant, route: impl Into<Route>, number: u64) {
        if let Some(path) = self.paths.get_mut(&route.into()) {
            path.tries = path.tries.saturating_sub(1);
            path.pinged = Some(now);
            let most = if self.is_lazy {
                MAX_UNANSWERED_LAZY
            } else {
                MAX_UNANSWERED
            };
            if path.unanswered.len() == most {
                path.unanswered.remove(0);
            }
            path.unanswered.push((number, now));
            path.waiting_since.get_or_insert(now);
        }
    }

    /// Handles the answer to a ping. Returns whether it is one.
    pub fn handle_answer(&mut self, now: Instant, number: u64) -> bool {
        let is_answer = self.note_answer(now, number).is_some();
        if is_answer {
            self.choose(now);
        }
        is_answer
    }

    fn note_answer(&mut self, now: Instant, number: u64) -> Option<(Route, &mut PathState)> {
        let (route, path, pinged) = self.paths.iter_mut().find_map(|(route, path)| {
            let mut pings = path.unanswered.iter();
            let (_, pinged) = *pings.find(|(ping, _)| *ping == number)?;
            Some((*route, path, pinged))
        })?;
        path.tries = 0;
        if self.is_lazy {
            // The answers to later pings show how a queue on the way shrinks.
            path.unanswered.retain(|(ping, _)| *ping > number);
        } else {
            path.unanswered.clear();
        }
        path.waiting_since = None;
        path.answered = Some(now);
        path.round_trip = now.saturating_duration_since(pinged);
        Some((route, path))
    }

    /// Chooses an address and returns those to ping now. Call it about once a second.
    pub fn poll(&mut self, now: Instant) -> Vec<SocketAddr> {
        self.choose(now);
        let current = self.current;
        // Forget what does not answer and can be learned again.
        self.paths.retain(|address, path| {
            let last = path.answered.or(path.waiting_since);
            let recent = last.is_none_or(|at| now < at + DEAD_AFTER);
            path.origin == Origin::Configured || Some(*address) == current || recent
        });
        let good = |path: &PathState| path.is_good(now);
        let satisfied = current.is_some_and(|address| self.paths.get(&address).is_some_and(good));
        let due = self.paths.iter().filter(|(address, path)| {
            let every = match path.waiting_since {
                Some(_) => ANSWER_WITHIN,
                None => PING_EVERY,
            };
            let new = path.pinged.is_none();
            let wanted = Some(**address) == current || !satisfied;
            new || (wanted && path.pinged.is_none_or(|at| now >= at + every))
        });
        due.filter_map(|(route, _)| Some(route.endpoint()?.address()))
            .collect()
    }

    /// Keeps the current address while it is good. Otherwise takes the one with the shortest round trip.
    fn choose(&mut self, now: Instant) {
        if self.is_lazy {
            return self.choose_by_rank(now);
        }
        let current = self.current.and_then(|address| self.paths.get(&address));
        if current.is_some_and(|path| path.is_good(now)) {
            return;
        }
        let good = self.paths.iter().filter(|(_, path)| path.is_good(now));
        let best = good.min_by_key(|(_, path)| path.round_trip);
        match best {
            Some((address, _)) => self.current = Some(*address),
            // One lost answer is no reason to stop sending.
            None if current.is_some_and(|path| path.is_alive(now)) => {}
            None => self.current = None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn address(host: u8) -> SocketAddr {
        ([192, 0, 2, host], 4500).into()
    }

    /// Lets seconds pass in which pings to these hosts are answered, after as many milliseconds as the host's number.
    fn pass(paths: &mut Paths, now: &mut Instant, seconds: u32, answering: &[u8]) {
        for _ in 0..seconds {
            for (number, to) in (1..).zip(paths.poll(*now)) {
                paths.pinged(*now, to, number);
                let host = answering.iter().find(|host| address(**host) == to);
                if let Some(host) = host {
                    let round_trip = Duration::from_millis((*host).into());
                    assert!(paths.handle_answer(*now + round_trip, number));
                }
            }
            *now += SECOND;
        }
    }

    fn current(paths: &Paths) -> Option<SocketAddr> {
        paths
            .current()
            .map(|current| current.route.endpoint().unwrap().address())
    }

    #[test]
    fn the_nearest_address_that_answers_is_used() {
        let mut paths = Paths::default();
        let mut now = Instant::now();
        paths.configure([address(3), address(2), address(1)]);
        assert_eq!(current(&paths), None);
        pass(&mut paths, &mut now, 1, &[3, 2]);
        assert_eq!(current(&paths), Some(address(2)));
        pass(&mut paths, &mut now, 9, &[3]);
        assert_eq!(current(&paths), Some(address(3)));
        pass(&mut paths, &mut now, 12, &[]);
        assert_eq!(current(&paths), None);
    }

    #[test]
    fn a_peer_that_moves_is_followed_within_seconds() {
        let mut paths = Paths::default();
        let mut now = Instant::now();
        paths.configure([address(1)]);
        pass(&mut paths, &mut now, 5, &[1]);
        assert!(paths.handle_ping(address(5)));
        assert!(!paths.handle_ping(address(5)));
        pass(&mut paths, &mut now, 3, &[5]);
        assert_eq!(current(&paths), Some(address(5)));
    }

    #[test]
    fn data_from_another_address_is_followed_once_only_that_answers() {
        for former_answers in [false, true] {
            let mut paths = Paths::default();
            let mut now = Instant::now();
            paths.configure([address(1), address(5)]);
            pass(&mut paths, &mut now, 5, &[1]);
            assert!(paths.handle_data(now, address(5)));
            let answering = if former_answers { &[1, 5][..] } else { &[5] };
            pass(&mut paths, &mut now.clone(), 1, answering);
            assert!(!paths.handle_data(now + SECOND / 5, address(5)));
            assert_eq!(current(&paths), Some(address(answering[0])));
        }
    }

    #[test]
    fn an_unknown_address_that_sends_data_is_pinged_before_it_is_used() {
        let mut paths = Paths::default();
        let mut now = Instant::now();
        paths.configure([address(1)]);
        pass(&mut paths, &mut now, 5, &[1]);
        assert!(paths.handle_data(now, address(9)));
        assert_eq!(paths.poll(now), [address(1), address(9)]);
        assert_eq!(current(&paths), Some(address(1)));
    }

    #[test]
    fn a_ping_of_the_peer_is_a_reason_to_try_again_at_once() {
        let (mut paths, now) = (Paths::default(), Instant::now());
        paths.configure([address(1)]);
        assert_eq!(paths.poll(now), [address(1)]);
        paths.pinged(now, address(1), 1);
        assert!(paths.poll(now).is_empty());
        assert!(paths.handle_ping(address(1)));
        assert_eq!(paths.poll(now), [address(1)]);
        paths.pinged(now, address(1), 2);
        assert!(paths.handle_answer(now, 1));
        assert!(!paths.handle_ping(address(1)));
    }

    #[test]
    fn a_forged_source_address_changes_nothing() {
        let mut paths = Paths::default();
        let mut now = Instant::now();
        paths.configure([address(1)]);
        pass(&mut paths, &mut now, 2, &[1]);
        for host in 10..200 {
            paths.handle_ping(address(host));
        }
        assert!(paths.paths.len() <= 1 + MAX_LEARNED);
        pass(&mut paths, &mut now, 15, &[1]);
        assert_eq!(current(&paths), Some(address(1)));
        assert_eq!(paths.paths.len(), 1);
    }
}
