//! Decrypts the packets of other nodes, and handles the messages among them.

use std::net::Ipv4Addr;

use super::{Hop, Node, Swarm};
use crate::config::KeyKind;
use crate::device;
use crate::endpoints::Route;
use crate::esp::{self, Marks};
use crate::esp_udp::outcome::Outcome;
use crate::host_key::HostKey;
use crate::local::is_underlay;
use crate::member::message::{Answer, Message, Ping, Probe};
use crate::member::noise::Handshake;
use crate::member::punch::{Addresses, SHORTEST_TTL, STEPS, Step};
use crate::peer::{REORDERED, Reason};
use crate::replay::FAR_AHEAD;
use crate::wire::{Endpoint, Io};

/// How an authentic message has arrived.
#[derive(Clone, Copy)]
struct Arrival {
    from: Hop,
    number: u64,
    /// It is not known to be a replay. Before the first answer of a node, none is.
    is_new: bool,
}

impl Swarm {
    /// Decrypts in place a packet that claims to be from `sender`.
    pub fn receive(&self, sender: Ipv4Addr, packet: &mut [u8], from: Endpoint, io: &Io) -> Outcome {
        let Some(node) = self.nodes.get(&sender) else {
            return Outcome::default();
        };
        let outcome = match esp::kind_and_number(packet) {
            Some((KeyKind::Session, number)) => Self::receive_data(node, number, packet, io),
            Some((KeyKind::Bootstrap, number)) => {
                self.receive_message(node, number, packet, from, io)
            }
            _ => Err(Reason::UnknownKey),
        };
        outcome
            .map_err(|reason| node.peer.count_dropped(reason))
            .unwrap_or_default()
    }

    fn receive_data(
        node: &Node,
        number: u64,
        packet: &mut [u8],
        io: &Io,
    ) -> Result<Outcome, Reason> {
        let session = node
            .member
            .contact()
            .sessions
            .in_slot(Marks::of(packet).slot);
        let (session, is_first) = session.ok_or(Reason::UnknownKey)?;
        let opened = session.ciphers.opener.open(packet).ok_or(Reason::Forged)?;
        if is_first {
            node.member.contact().sessions.confirm(session.terms.id);
            node.peer.begin_window(number.saturating_sub(REORDERED));
        }
        if !node.peer.accept(number, &opened, io.now) {
            return Err(Reason::Repeated);
        }
        Ok(Outcome {
            data: (opened.next_header != esp::NONE).then_some(opened),
            opens_way: is_first,
        })
    }

    fn receive_message(
        &self,
        node: &Node,
        number: u64,
        packet: &mut [u8],
        endpoint: Endpoint,
        io: &Io,
    ) -> Result<Outcome, Reason> {
        let keys = node
            .member
            .lasting(&self.key, &self.prologue)
            .ok_or(Reason::UnknownKey)?;
        let opened = keys.ciphers.opener.open(packet).ok_or(Reason::Forged)?;
        // A path that leads through the tunnel itself would be a loop.
        let is_inside = device::is_inside(endpoint.address().ip());
        if opened.next_header != esp::NONE || is_inside {
            return Err(Reason::Forged);
        }
        // No path comes about without messages in both directions.
        if io
            .arrived_at
            .is_some_and(|own| self.own.local.load().excluded.contains(&own))
        {
            return Ok(Outcome::default());
        }
        let from = Hop {
            endpoint,
            is_relay: Marks::of(packet).is_relayed,
        };
        let is_accepted = node.peer.accept(number, &opened, io.now);
        let is_admitted = is_accepted || node.member.contact().replays.admit(io.now, number);
        let is_new = is_accepted || node.peer.highest().is_none();
        let arrival = Arrival {
            from,
            number,
            is_new,
        };
        let had_way = self.way(node.peer.address).is_some();
        match Message::parse(&packet[opened.data]) {
            Some(Message::Answer(answer)) => self.handle_answer(node, &answer, arrival, io),
            _ if !is_admitted => return Err(Reason::Repeated),
            Some(Message::Ping(ping)) => self.handle_ping(node, &ping, arrival, io),
            _ if !is_new => return Err(Reason::Repeated),
            Some(Message::Offer(step, addresses)) => {
                self.handle_offer(node, step, addresses, from, io)
            }
            Some(Message::Probe(probe)) => {
                self.send(node, &Message::Probed(probe).encode(), from, io)
            }
            Some(Message::Probed(Probe::Train { trial, path })) => {
                node.peer.paths().handle_train_answer(io.now, trial, path)
            }
            Some(Message::Probed(Probe::Ttl(ttl))) => {
                node.member.contact().distance.handle_answer(ttl)
            }
            Some(Message::Probed(Probe::Size { epoch, size })) => {
                if let Some(current) = node.peer.current() {
                    node.member
                        .contact()
                        .mtu(current.route)
                        .handle_answer(epoch, size);
                    node.peer.paths().handle_arrived_probe(current.route);
                }
            }
            None => {}
        }
        self.poll_node(node, io);
        Ok(Outcome {
            data: None,
            opens_way: !had_way && self.way(node.peer.address).is_some(),
        })
    }

    /// A ping that looks like a replay is answered too, but nothing in it is believed: its sender
    /// may have been restored from a snapshot, and learns from the answer which numbers are used.
    fn handle_ping(&self, node: &Node, ping: &Ping, arrival: Arrival, io: &Io) {
        let Arrival { from, is_new, .. } = arrival;
        let route = match ping.relay {
            Some(relay) if self.relay(relay).is_none() => return,
            Some(relay) => Route::Via(relay),
            None => Route::At(from.endpoint),
        };
        // A NAT lets in only what comes from the address that its host has sent to. Nodes that are
        // not open may roam, and leave the choice to their routes.
        if self.is_open
            && is_new
            && let Some(own) = io.arrived_at
        {
            io.wire.set_source(from.endpoint.address(), own);
        }
        let has_session = node.member.contact().sessions.find(ping.session).is_some();
        let highest = node.peer.highest().unwrap_or(0);
        let answer = Message::Answer(Answer {
            ping: arrival.number,
            seen_at: from.endpoint.address(),
            is_over_tcp: from.endpoint.is_tcp(),
            highest,
            unknown_session: if has_session { 0 } else { ping.session },
            response: self.respond(node, ping, arrival, io),
        });
        self.send(node, &answer.encode(), from, io);
        // Only a sender that is too far behind to skip those numbers needs a ping from this side.
        if !is_new && highest <= arrival.number + FAR_AHEAD {
            return;
        }
        let mut paths = node.peer.paths();
        paths.handle_lazy_ping(
            io.now,
            route,
            is_new && ping.is_confirmed,
            is_new && ping.is_chosen,
        );
        if !is_new {
            return paths.check();
        }
        let is_proven = paths.is_alive(io.now, route);
        drop(paths);
        if let Some(relay) = ping.relay.and_then(|relay| self.relay(relay)) {
            relay.want_link(io.now);
        }
        if is_proven && let Route::At(Endpoint::Tcp(connection)) = route {
            io.wire.keep(connection);
        }
    }

    fn respond(&self, node: &Node, ping: &Ping, arrival: Arrival, io: &Io) -> Option<Handshake> {
        if !arrival.is_new {
            return None;
        }
        let initiation = (arrival.number, ping.initiation?);
        let pair = &node.member.lasting(&self.key, &self.prologue)?.pair;
        let ephemeral = HostKey::generate().ok()?;
        node.member
            .contact()
            .sessions
            .handle_initiation(io.now, pair, initiation, &ephemeral)
    }

    fn handle_answer(&self, node: &Node, answer: &Answer, arrival: Arrival, io: &Io) {
        let Arrival { from, number, .. } = arrival;
        let has_tcp_hop = answer.is_over_tcp || from.endpoint.is_tcp();
        let sessions = &mut node.member.contact().sessions;
        let route =
            node.peer
                .paths()
                .handle_lazy_answer(io.now, answer.ping, answer.seen_at, has_tcp_hop);
        match route {
            None => return,
            Some(Route::At(Endpoint::Tcp(connection))) => io.wire.keep(connection),
            Some(Route::At(Endpoint::Udp(_))) => node.peer.set_seen_at(answer.seen_at),
            Some(Route::Via(_)) => {}
        }
        // Without the former window, the packets of former sessions could be replayed.
        if node.peer.rewind_window(number) {
            sessions.clear();
        }
        node.peer.begin_window(number.saturating_sub(REORDERED));
        node.peer.skip_used_numbers(answer.highest);
        sessions.handle_unknown(answer.unknown_session);
        if let Some(response) = &answer.response
            && let Some(keys) = node.member.lasting(&self.key, &self.prologue)
            && let Some(session) = sessions.handle_response(&keys.pair, response)
        {
            // The responder may use the session once it has a packet under it.
            let marks = Marks {
                is_relayed: from.is_relay,
                slot: session.terms.peer_slot,
            };
            if let Some((_, empty)) = self.seal_with(node, &session.ciphers.sealer, marks, &[]) {
                io.send_alone(from.endpoint, &empty);
            }
        }
    }

    fn handle_offer(&self, node: &Node, step: u8, mut theirs: Addresses, from: Hop, io: &Io) {
        let position = self.own.position.load();
        if !position.is_known(from.is_relay) {
            return;
        }
        for list in [&mut theirs.local, &mut theirs.reflexive] {
            list.retain(|address| is_underlay(address.ip()));
        }
        let Some(task) = node
            .member
            .contact()
            .punch
            .handle_offer(io.now, step, &theirs)
        else {
            return;
        };
        node.peer
            .paths()
            .handle_offer(io.now, theirs.all(), task == Step::Ping);
        let ttl = match task {
            Step::OpenFirstNat => position.opening_ttl.and(Some(SHORTEST_TTL)),
            Step::OpenAllNats => position.opening_ttl,
            Step::Ping => None,
        };
        if let Some(ttl) = ttl {
            for address in theirs.all().filter(|address| address.is_ipv4()) {
                self.send_with_ttl(node, &[], address, ttl, io);
            }
        }
        // The pings have to pass this node's NATs before the peer takes its next step.
        self.poll_node(node, io);
        if usize::from(step) + 1 < STEPS.len() {
            self.offer(node, step + 1, from, io);
        }
    }
}
