//! The schedule of pings in a swarm, where they are only sent on demand.
//!
//! | demand | pings |
//! |---|---|
//! | none | none; the path is forgotten before a NAT would forget it |
//! | a packet | one beside it, at most each second |
//! | a busy peer, or a link to a relay | a keepalive, and now and then one on each better path |
//! | any, while no path answers | a search that widens: see [`Paths::is_candidate`] |

use std::net::{Ipv4Addr, SocketAddr};
use std::time::{Duration, Instant};

use super::{ANSWER_WITHIN, MAX_LEARNED, Origin, PathState, Paths, Rank, Route};
use crate::local::{Local, is_private};
use crate::relays;
use crate::wire::Endpoint;

const WITH_DATA_EVERY: Duration = Duration::from_secs(1);
/// It also bounds how long a relay sends to the former address of an idle node.
const KEEPALIVE: Duration = Duration::from_secs(2);
const BETTER_PATHS_EVERY: Duration = Duration::from_secs(5);
const RETRY_AFTER: Duration = Duration::from_millis(250);
/// Shorter than the 30 seconds for which strict NATs keep a mapping.
const UNUSED_FOR: Duration = Duration::from_secs(25);
const UNANSWERED_FOR: Duration = Duration::from_secs(5);
/// Packets move only to a path that has answered so recently.
const FRESH: Duration = Duration::from_secs(3);

/// The stages of a search.
const FIRST_RELAY_AFTER: Duration = Duration::from_millis(100);
const TCP_AFTER: Duration = Duration::from_secs(1);
const OTHER_RELAYS_AFTER: Duration = Duration::from_secs(2);
const ANY_ADDRESS_AFTER: Duration = Duration::from_secs(4);
const SLOW_AFTER: Duration = Duration::from_secs(10);

const PUNCHES: u8 = 4;

/// What a node knows beyond one peer.
pub struct Surroundings<'a> {
    pub local: &'a Local,
    /// The home relays that answer, the nearest first.
    pub homes: &'a [Ipv4Addr],
    /// To the nearest of them.
    pub round_trip: Duration,
    pub relays: &'a [Ipv4Addr],
    pub uptime: Duration,
    /// One of the two nodes takes packets from anywhere, so no ping can spoil hole punching.
    pub is_open: bool,
}

impl Surroundings<'_> {
    /// How long an answer through a relay may take.
    fn patience(&self) -> Duration {
        (self.round_trip * 3).clamp(2 * RETRY_AFTER, ANSWER_WITHIN)
    }
}

impl PathState {
    pub(super) fn rank(&self, route: Route) -> Rank {
        match route {
            Route::At(Endpoint::Udp(_)) if self.is_lan => Rank::Lan,
            Route::At(Endpoint::Udp(_)) => Rank::Direct,
            Route::At(Endpoint::Tcp(_)) => Rank::Tcp,
            Route::Via(_) if self.has_tcp_hop => Rank::RelayedOverTcp,
            Route::Via(_) => Rank::Relayed,
        }
    }

    fn has_answered(&self, now: Instant, within: Duration) -> bool {
        self.answered.is_some_and(|at| now < at + within)
    }

    fn has_waited(&self, now: Instant, time: Duration) -> bool {
        self.waiting_since.is_some_and(|since| now >= since + time)
    }

    fn has_paused(&self, now: Instant, time: Duration) -> bool {
        self.pinged.is_none_or(|at| now >= at + time)
    }

    pub(super) fn is_usable(&self, now: Instant) -> bool {
        let patience = UNANSWERED_FOR + self.round_trip.min(UNANSWERED_FOR);
        self.has_answered(now, UNUSED_FOR) && !self.has_waited(now, patience)
    }

    /// It is usable, and has not missed several pings in a row.
    pub(super) fn is_responsive(&self, now: Instant) -> bool {
        self.is_usable(now) && !self.has_waited(now, ANSWER_WITHIN + self.round_trip)
    }

    /// Whether to ping it again without any demand.
    fn is_being_checked(&self, now: Instant) -> bool {
        self.tries > 0 || (self.waiting_since.is_some() && self.is_usable(now))
    }

    /// The least pause between pings through a relay that is slow or silent. It gets those of all
    /// its pairs, which would keep it overloaded.
    fn backoff(&self) -> Duration {
        let (Origin::Relay, Some(pinged)) = (self.origin, self.pinged) else {
            return Duration::ZERO;
        };
        let waited = pinged - self.waiting_since.unwrap_or(pinged);
        (waited / 3).max(self.round_trip).min(KEEPALIVE)
    }

    fn retry_after(&self, around: &Surroundings) -> Duration {
        let usual = if self.answered.is_none() {
            around.patience()
        } else {
            (self.round_trip * 5 / 4).clamp(RETRY_AFTER, ANSWER_WITHIN)
        };
        usual.max(self.backoff())
    }

    /// Whether the address can be pinged outside a round of hole punching.
    fn is_harmless(&self, around: &Surroundings) -> bool {
        self.is_lan || (around.is_open && self.origin == Origin::Configured)
    }
}

impl Paths {
    pub fn lazy() -> Self {
        Self {
            is_lazy: true,
            ..Self::default()
        }
    }

    pub fn is_responsive(&self, now: Instant, route: Route) -> bool {
        self.paths
            .get(&route)
            .is_some_and(|path| path.is_responsive(now))
    }

    pub fn has_responsive_link(&self, now: Instant) -> bool {
        self.link
            .is_some_and(|route| self.is_responsive(now, route))
    }

    /// Whether a link has been looked for in vain, also over TCP.
    pub fn is_link_overdue(&self, now: Instant) -> bool {
        self.link_search
            .is_some_and(|since| now >= since + 2 * TCP_AFTER)
    }

    /// Whether there is a demand, and this route serves it.
    pub fn is_chosen(&self, now: Instant, route: Route) -> bool {
        (self.current == Some(route) && self.demand.is_needed(now))
            || (self.link == Some(route) && self.demand.needs_link(now))
    }

    /// Whether a ping can become due without another event.
    pub fn is_awake(&self, now: Instant) -> bool {
        self.demand.is_needed(now)
            || self.demand.needs_link(now)
            || self.paths.values().any(|path| path.is_being_checked(now))
    }

    /// The peer's UDP addresses that answer, each with the address at which it sees this node.
    pub fn reflections(&self, now: Instant) -> Vec<(SocketAddr, SocketAddr)> {
        let recent = self
            .paths
            .iter()
            .filter(|(_, path)| path.has_answered(now, 3 * BETTER_PATHS_EVERY));
        let reflections = recent.filter_map(|(route, path)| match route {
            Route::At(Endpoint::Udp(address)) => Some((*address, path.seen_at?)),
            _ => None,
        });
        reflections.collect()
    }

    /// The routes that another process can go on using, with their round trips.
    pub fn save(&self, now: Instant) -> Vec<(Route, Duration)> {
        let chosen = [self.current, self.link].into_iter().flatten();
        let saved = chosen.filter_map(|route| {
            let path = self.paths.get(&route)?;
            (path.is_usable(now) && path.rank(route) != Rank::Tcp)
                .then_some((route, path.round_trip))
        });
        saved.collect()
    }

    pub fn restore(&mut self, now: Instant, routes: &[(Route, Duration)]) {
        for (route, round_trip) in routes {
            let path = self.entry(*route);
            path.answered = Some(now);
            path.round_trip = *round_trip;
            path.tries = 1;
        }
        self.choose(now);
    }

    pub(super) fn entry(&mut self, route: Route) -> &mut PathState {
        let path = self.paths.entry(route).or_default();
        if matches!(route, Route::Via(_)) {
            path.origin = Origin::Relay;
        }
        path
    }

    pub fn forget(&mut self, now: Instant, route: Route) {
        self.paths.remove(&route);
        self.choose(now);
    }

    pub fn forget_tcp(&mut self) {
        let is_tcp = |route: Route| route.endpoint().is_some_and(Endpoint::is_tcp);
        self.paths.retain(|route, _| !is_tcp(*route));
        self.current.take_if(|route| is_tcp(*route));
        self.link.take_if(|route| is_tcp(*route));
    }

    /// Replaces the addresses that the peer has named. With `ping`, all its addresses are tried.
    pub fn handle_offer(
        &mut self,
        now: Instant,
        addresses: impl Iterator<Item = SocketAddr>,
        ping: bool,
    ) {
        let offered: Vec<_> = addresses.map(Route::from).collect();
        let chosen = [self.current, self.link];
        self.paths.retain(|route, path| {
            path.origin != Origin::Offered
                || offered.contains(route)
                || chosen.contains(&Some(*route))
        });
        for route in offered {
            let path = self.entry(route);
            path.origin = path.origin.max(Origin::Offered);
        }
        for (route, path) in &mut self.paths {
            let is_own = path.origin >= Origin::Offered && path.rank(*route) <= Rank::Direct;
            if ping && is_own && !path.has_answered(now, ANSWER_WITHIN) {
                path.tries = PUNCHES;
                path.pinged = None;
            }
        }
    }

    /// Handles a ping of the peer. If the peer gets answers on a path that has answered here too,
    /// that path stays usable without pings from this side. If the peer has chosen another path
    /// than this node, it may have moved.
    pub fn handle_lazy_ping(
        &mut self,
        now: Instant,
        route: Route,
        is_confirmed: bool,
        is_chosen: bool,
    ) {
        if !self.paths.contains_key(&route) && !self.make_room(now) {
            return;
        }
        let path = self.entry(route);
        if !path.is_responsive(now) {
            path.tries = path.tries.max(2);
            let pause = path.backoff().max(RETRY_AFTER / 2);
            path.pinged.take_if(|at| now >= *at + pause);
        } else if is_confirmed {
            path.answered = Some(now);
        }
        if is_chosen && self.current != Some(route) && self.link != Some(route) {
            self.check();
            // The peer may have found UDP narrow, and this node measures only a busy peer's path.
            if route.endpoint().is_some_and(Endpoint::is_tcp) {
                self.demand.want_best_path(now);
            }
        }
    }

    /// Returns whether another route can be learned. One that does not answer gives way.
    fn make_room(&mut self, now: Instant) -> bool {
        let learned = || {
            self.paths
                .iter()
                .filter(|(_, path)| path.origin <= Origin::Learned)
        };
        if learned().count() < 2 * MAX_LEARNED {
            return true;
        }
        let silent = learned().filter(|(_, path)| !path.is_usable(now));
        let oldest = silent
            .min_by_key(|(_, path)| path.pinged)
            .map(|(route, _)| *route);
        oldest.is_some_and(|route| self.paths.remove(&route).is_some())
    }

    /// Has the routes in use pinged soon.
    pub fn check(&mut self) {
        for route in [self.current, self.link].into_iter().flatten() {
            let path = self.entry(route);
            path.tries = path.tries.max(1);
        }
    }

    /// Handles the answer to a ping, and returns the route of that ping.
    pub fn handle_lazy_answer(
        &mut self,
        now: Instant,
        ping: u64,
        seen_at: SocketAddr,
        has_tcp_hop: bool,
    ) -> Option<Route> {
        let (route, path) = self.note_answer(now, ping)?;
        path.seen_at = Some(seen_at);
        if has_tcp_hop && !path.has_tcp_hop {
            path.lost_searches = None;
        }
        path.has_tcp_hop = has_tcp_hop;
        self.choose(now);
        Some(route)
    }

    pub(super) fn choose_by_rank(&mut self, now: Instant) {
        self.current = self.best(now, self.current, |_| true);
        self.link = self.best(now, self.link, |route| matches!(route, Route::At(_)));
    }

    /// Keeps a route until one of a better rank answers, or until it proves poor or stops answering itself.
    fn best(
        &self,
        now: Instant,
        kept: Option<Route>,
        fits: impl Fn(Route) -> bool,
    ) -> Option<Route> {
        let choices = self.paths.iter().filter(|(route, path)| {
            let is_kept = kept == Some(**route);
            fits(**route) && path.is_usable(now) && (is_kept || path.has_answered(now, FRESH))
        });
        let best = choices.min_by_key(|(route, path)| {
            let is_silent = !path.is_responsive(now);
            let is_other = kept != Some(**route);
            // Providers charge for traffic between public addresses.
            let is_internal = path.origin == Origin::Configured
                && route
                    .endpoint()
                    .is_some_and(|at| is_private(at.address().ip()));
            (
                is_silent,
                path.is_narrow(now),
                // A poor path comes after the relays, but before TCP.
                path.verdict.is_poor(now) || path.rank(**route) >= Rank::Tcp,
                path.rank(**route),
                !is_internal,
                path.is_overdue(now),
                is_other,
                path.round_trip,
            )
        });
        best.map(|(route, _)| *route)
    }

    /// Chooses the routes to use, and returns those to ping now.
    pub fn poll_lazily(&mut self, now: Instant, around: &Surroundings) -> Vec<Route> {
        self.paths.retain(|route, path| {
            let is_named = path.origin >= Origin::Offered;
            path.is_lan = is_named
                && route
                    .endpoint()
                    .is_some_and(|at| around.local.is_lan(at.address().ip()));
            is_named
                || path.verdict.is_poor(now)
                || path.is_narrow(now)
                || path.tries > 0
                || path.is_usable(now)
                || !path.has_paused(now, UNANSWERED_FOR)
        });
        self.choose(now);
        let has_path = self
            .current
            .is_some_and(|route| self.is_responsive(now, route));
        let lacks_path = self.demand.is_needed(now) && !has_path;
        // Between two NATs, the pings of this search would spoil hole punching.
        let lacks_link =
            around.is_open && self.demand.needs_link(now) && !self.has_responsive_link(now);
        self.search = lacks_path.then(|| self.search.unwrap_or(now));
        self.link_search = lacks_link.then(|| self.link_search.unwrap_or(now));
        let only = self.first_attempt(now, around);
        let relays = self.relays_to_try(now, around);
        for relay in &relays {
            self.entry(Route::Via(*relay));
        }
        let due = self.paths.iter().filter(|(route, path)| {
            let search = match route {
                _ if only.is_some_and(|only| only != **route) => None,
                Route::Via(relay) if relays.contains(relay) => self.search,
                Route::Via(_) => None,
                Route::At(_) => self.search.into_iter().chain(self.link_search).min(),
            };
            let is_searched = search
                .is_some_and(|since| Self::is_candidate(now, now - since, **route, path, around));
            is_searched || self.is_due(now, **route, path, around)
        });
        due.map(|(route, _)| *route).collect()
    }

    /// Gossip meets a new peer every second, so its searches begin with one ping at a time.
    fn is_thrifty(&self, now: Instant) -> bool {
        self.current.is_none() && !self.demand.is_busy(now) && !self.demand.needs_link(now)
    }

    /// The address that a thrifty search tries alone, for as long as its answer should take.
    fn first_attempt(&self, now: Instant, around: &Surroundings) -> Option<Route> {
        let age = now - self.search?;
        let harmless = self
            .paths
            .iter()
            .filter(|(_, path)| path.is_harmless(around));
        let (route, path) =
            harmless.min_by_key(|(route, path)| (path.rank(**route), path.answered.is_none()))?;
        let expected = if path.is_lan {
            Duration::ZERO
        } else {
            around.round_trip
        };
        (self.is_thrifty(now) && age < FIRST_RELAY_AFTER + expected).then_some(*route)
    }

    fn relays_to_try(&self, now: Instant, around: &Surroundings) -> Vec<Ipv4Addr> {
        let is_busy = self.demand.is_busy(now);
        let Some(age) = self.search.map(|since| now - since) else {
            return if is_busy && self.rank_in_use(now) >= Rank::Tcp {
                around.homes.to_vec()
            } else {
                Vec::new()
            };
        };
        let mut relays = around.homes.to_vec();
        if self.is_thrifty(now) && age < FIRST_RELAY_AFTER + around.patience() {
            relays.truncate(1);
        }
        if age >= OTHER_RELAYS_AFTER {
            relays.extend(relays::in_turn(around.relays, 3, around.uptime));
        }
        relays
    }

    /// Whether a search of this age pings the route now. It begins with relays and harmless
    /// addresses. TCP follows, and at last, or when no relay is left, any address.
    fn is_candidate(
        now: Instant,
        age: Duration,
        route: Route,
        path: &PathState,
        around: &Surroundings,
    ) -> bool {
        let has_no_relay = around.relays.is_empty()
            || (around.homes.is_empty() && around.uptime >= OTHER_RELAYS_AFTER);
        let is_included = match route {
            Route::Via(_) => true,
            Route::At(_) if path.is_usable(now) => true,
            Route::At(_) if path.origin < Origin::Offered => false,
            Route::At(Endpoint::Tcp(_)) => age >= TCP_AFTER,
            Route::At(Endpoint::Udp(_)) => {
                path.is_harmless(around) || has_no_relay || age >= ANY_ADDRESS_AFTER
            }
        };
        let pause = if age < SLOW_AFTER {
            path.retry_after(around)
        } else {
            KEEPALIVE
        };
        is_included && path.has_paused(now, pause)
    }

    /// A narrow path has the last rank, so that all others are tried.
    fn rank_in_use(&self, now: Instant) -> Rank {
        match self.current() {
            Some(current) if self.is_narrow(now, current.route) => Rank::RelayedOverTcp,
            Some(current) => current.rank,
            None => Rank::Lan,
        }
    }

    /// Whether to ping the route for another reason than a search.
    fn is_due(&self, now: Instant, route: Route, path: &PathState, around: &Surroundings) -> bool {
        if path.is_being_checked(now) {
            return path.has_paused(now, path.retry_after(around));
        }
        let is_busy = self.demand.is_busy(now);
        let needs_link = self.demand.needs_link(now);
        let is_current = self.current == Some(route);
        let has_data_after = |pause| {
            self.demand.is_needed(now)
                && self
                    .demand
                    .sent
                    .is_some_and(|at| path.has_paused(at, pause))
        };
        if is_current && has_data_after(WITH_DATA_EVERY) {
            return true;
        }
        if (is_current && is_busy) || (self.link == Some(route) && needs_link) {
            return path.has_paused(now, KEEPALIVE);
        }
        let rank = self.rank_in_use(now);
        let is_better = path.rank(route) < rank;
        let is_wanted = match route {
            Route::Via(relay) => is_busy && rank >= Rank::Tcp && around.homes.contains(&relay),
            Route::At(Endpoint::Tcp(_)) => {
                is_busy && is_better && path.origin == Origin::Configured
            }
            // Each address of a relay may show another reflexive address of this node.
            Route::At(Endpoint::Udp(_)) => {
                let is_in_use = is_busy || has_data_after(BETTER_PATHS_EVERY);
                path.is_harmless(around) && (needs_link || (is_better && is_in_use))
            }
        };
        is_wanted && path.has_paused(now, BETTER_PATHS_EVERY)
    }
}
