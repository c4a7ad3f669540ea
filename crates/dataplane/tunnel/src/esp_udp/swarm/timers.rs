//! Sends the messages that are due: pings, handshakes, offers of addresses and MTU probes.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use super::{Hop, Node, Swarm};
use crate::endpoints::lazy::Surroundings;
use crate::endpoints::trial::TRAIN;
use crate::endpoints::{Current, Origin, Rank, Route};
use crate::esp::Esp;
use crate::host_key::HostKey;
use crate::member::Contact;
use crate::member::message::{Message, Ping, Probe};
use crate::member::mtu;
use crate::member::noise::Handshake;
use crate::wire::{Endpoint, Io};

/// A node that is not awake is looked at once in so many ticks.
const SLEEP_TICKS: usize = 10;

impl Swarm {
    pub fn poll(&self, io: &Io) {
        self.update_position(io);
        for node in self
            .probed
            .iter()
            .filter_map(|address| self.nodes.get(address))
        {
            node.peer.paths().demand.want_best_path(io.now);
            node.member.is_awake.store(true, Ordering::Relaxed);
        }
        let tick = self.own.ticks.fetch_add(1, Ordering::Relaxed) % SLEEP_TICKS;
        for (at, node) in self.nodes.values().enumerate() {
            if at % SLEEP_TICKS == tick || node.member.is_awake.load(Ordering::Relaxed) {
                self.poll_node(node, io);
            }
        }
    }

    pub(super) fn poll_node(&self, node: &Node, io: &Io) {
        let now = io.now;
        let position = self.own.position.load();
        let mut contact = node.member.contact();
        contact.sessions.handle_timeout(now);
        self.leave_lost_relay(node, now);
        let around = Surroundings {
            local: &self.own.local.load(),
            homes: &position.homes,
            round_trip: position.round_trip,
            relays: &self.relays,
            uptime: self.uptime(now),
            is_open: self.is_open || node.is_open,
        };
        let bytes = node.peer.bytes();
        let mut paths = node.peer.paths();
        let needs_key = paths.demand.is_needed(now) && contact.sessions.is_due(now);
        if needs_key {
            paths.check();
        }
        let due = paths.poll_lazily(now, &around);
        let trial = paths.poll_trial(now, &around, bytes);
        let current = paths.current();
        let has_traffic = paths.demand.has_traffic(now);
        let is_busy = paths.demand.is_busy(now);
        let is_responsive = current.is_some_and(|current| paths.is_responsive(now, current.route));
        node.member
            .is_awake
            .store(paths.is_awake(now), Ordering::Relaxed);
        drop(paths);

        for route in due {
            let initiation = if needs_key {
                self.initiate(node, &mut contact, now)
            } else {
                None
            };
            self.ping(node, route, contact.sessions.current_id(), initiation, io);
        }
        if let Some((trial, routes)) = trial {
            self.send_trains(node, trial, &routes, io);
        }
        let is_direct = current.is_some_and(|current| current.rank <= Rank::Direct);
        contact.punch.observe(is_direct, position.moves);
        if let Some(current) = current {
            contact.mtu(current.route).is_watched = has_traffic;
            if is_busy && is_responsive {
                self.improve(node, &mut contact, current, io);
            }
        }
    }

    /// The trains are interleaved, so that a stall of either host delays them alike.
    fn send_trains(&self, node: &Node, trial: u8, routes: &[Route], io: &Io) {
        for _ in 0..TRAIN {
            for (route, path) in routes.iter().zip(1..) {
                if let Some(hop) = self.hop(*route) {
                    self.send_padded(node, Probe::Train { trial, path }, mtu::BASE, hop, io);
                }
            }
        }
    }

    fn send_padded(&self, node: &Node, probe: Probe, size: u16, hop: Hop, io: &Io) {
        let mut message = Message::Probe(probe).encode();
        message.resize(Esp::room_in(size.into()), 0);
        self.send(node, &message, hop, io);
    }

    /// Gives up the relay in use if it is gone, or if it is silent while others answer.
    fn leave_lost_relay(&self, node: &Node, now: Instant) {
        let Some(route @ Route::Via(relay)) = node.peer.current().map(|current| current.route)
        else {
            return;
        };
        let answers = self
            .relay(relay)
            .is_some_and(|relay| relay.peer.paths().has_responsive_link(now));
        let has_other = self
            .own
            .position
            .load()
            .homes
            .iter()
            .any(|home| *home != relay);
        if !answers && (has_other || self.hop(route).is_none()) {
            node.peer.paths().forget(now, route);
        }
    }

    fn initiate(&self, node: &Node, contact: &mut Contact, now: Instant) -> Option<Handshake> {
        let pair = &node.member.lasting(&self.key, &self.prologue)?.pair;
        contact
            .sessions
            .initiate(now, pair, HostKey::generate().ok()?)
    }

    fn ping(
        &self,
        node: &Node,
        route: Route,
        session: u32,
        initiation: Option<Handshake>,
        io: &Io,
    ) {
        let relay = route.relay();
        if let Some(relay) = relay.and_then(|relay| self.relay(relay)) {
            relay.want_link(io.now);
        }
        let hop = if relay == Some(node.peer.address) {
            None
        } else {
            self.hop(route)
        };
        let mut paths = node.peer.paths();
        let Some(hop) = hop else {
            return paths.forget(io.now, route);
        };
        let ping = Message::Ping(Ping {
            relay,
            is_confirmed: paths.is_responsive(io.now, route),
            is_chosen: paths.is_chosen(io.now, route),
            session,
            initiation,
        });
        let Some((number, datagram)) = self.seal(node, &ping.encode(), hop.is_relay) else {
            return;
        };
        paths.pinged(io.now, route, number);
        let is_configured = paths.origin(route) == Origin::Configured;
        drop(paths);
        if is_configured && let Endpoint::Tcp(address) = hop.endpoint {
            io.wire.connect(address);
        }
        io.send_alone(hop.endpoint, &datagram);
    }

    /// Looks for a better path to a busy node, and measures the one in use.
    fn improve(&self, node: &Node, contact: &mut Contact, current: Current, io: &Io) {
        let Some(hop) = self.hop(current.route) else {
            return;
        };
        // A VPN looks like a LAN.
        let may_have_better =
            current.rank != Rank::Lan || node.peer.paths().could_lose_to(Duration::ZERO);
        if may_have_better
            && self.own.position.load().is_known(hop.is_relay)
            && contact.punch.poll(io.now, current.round_trip)
        {
            self.offer(node, 0, hop, io);
        }
        let mtu = contact.mtu(current.route);
        let device = self.own.local.load().mtu;
        for size in mtu.poll(io.now, current.round_trip, device, hop.endpoint.headers()) {
            let probe = Probe::Size {
                epoch: mtu.epoch,
                size,
            };
            self.send_padded(node, probe, size, hop, io);
        }
        if std::mem::take(&mut mtu.has_lost_all) {
            node.peer.paths().handle_lost_search(io.now, current.route);
        }
        if node.peer.paths().is_narrow(io.now, current.route) {
            // The filter may be on the links to the relays too, which are only measured while they are busy.
            let position = self.own.position.load();
            let others = position
                .homes
                .iter()
                .filter(|home| **home != node.peer.address);
            for relay in others.filter_map(|home| self.relay(*home)) {
                relay.peer.paths().demand.want_best_path(io.now);
                relay.member.is_awake.store(true, Ordering::Relaxed);
            }
        }
    }
}
