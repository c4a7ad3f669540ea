//! The gossip of thousands of played nodes, as real nodes see it. Has no I/O and no clock.
//!
//! A thousand agents would need a thousand copies of all entries. So played nodes say nothing to each other. Each keeps its own
//! entries and pushes them with the real outbox. For everything that all of them know, node 0 is a real agent, the *mirror*: it
//! answers the digests, pulls and push/pulls that any of them gets.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::{Ipv4Addr, SocketAddr};
use std::time::{Duration, Instant};

use anyhow::Result;
use gossip::agent::{Agent, Config, Outgoing, StreamId, Transmit};
use gossip::wire::crypto::Keyring;
use gossip::wire::message::{self, Accusation, Alive, Message, Ping, encode_ack};
use gossip::wire::networkdb::{self, Envelope, MessageType, NetworkEvent, Presence};
use gossip::wire::stream::{self, Frame};
use gossip::wire::sync::{Digest, Push, Receipt, hash};
use gossip::wire::{kind, packet};
use gossip::{Entries, Entry, Outbox, entry_id};
use prost::Message as _;

use super::endpoint::{Endpoint, node_address, node_at};

const MIRROR: usize = 0;
/// Each node is probed about once in this time, however many nodes there are.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// How often the mirror is asked which real nodes are in the network.
const TICK: Duration = Duration::from_millis(200);
const TOMBSTONE: Duration = Duration::from_secs(30 * 60);

pub struct Crowd {
    /// The endpoints that exist now.
    pub endpoints: BTreeMap<Ipv4Addr, Endpoint>,
    pub mirror: Agent,
    network: String,
    keys: Keyring,
    /// The real nodes are Docker's.
    classic: bool,
    played: Vec<Played>,
    /// When to look at an outbox.
    timers: BTreeSet<(Instant, usize)>,
    real: BTreeMap<String, Real>,
    /// One Lamport clock for all: real ones differ only by what is on its way.
    clock: u64,
    /// The messages about members that were passed on.
    relayed: BTreeSet<Vec<u8>>,
    next_tick: Instant,
    next_probe: Instant,
    probe_interval: Duration,
    /// Senders and what they send.
    transmits: VecDeque<(usize, Transmit)>,
}

struct Played {
    alive: Alive,
    entries: Entries,
    outbox: Outbox,
}

struct Real {
    addr: SocketAddr,
    incarnation: u32,
    /// It is alive and in the network.
    active: bool,
    /// Probes without an answer.
    missed: u32,
    /// The played node that it has last sent a stream to.
    asked: usize,
}

fn user(payload: &[u8]) -> Vec<u8> {
    [&[kind::USER], payload].concat()
}

impl Crowd {
    /// Plays the nodes 1 to `nodes`, which are all in the network.
    pub fn new(
        now: Instant,
        nodes: usize,
        network: &str,
        keys: Vec<Vec<u8>>,
        classic: bool,
    ) -> Result<Self> {
        let played = (0..=nodes).map(|node| Played {
            alive: Alive {
                incarnation: 1,
                node: format!("{:012x}", hash("node", node as u64) >> 16),
                addr: node_address(node),
                meta: b"pontoon".to_vec(),
                versions: message::DIGESTS,
            },
            entries: Entries::default(),
            outbox: Outbox::new(now),
        });
        let played: Vec<Played> = played.collect();
        let config = Config {
            node_name: played[MIRROR].alive.node.clone(),
            advertise: node_address(MIRROR),
            keys: keys.clone(),
            classic: false,
            rng: rand::make_rng(),
        };
        let mut crowd = Self {
            endpoints: BTreeMap::new(),
            mirror: Agent::new(now, config)?,
            network: network.to_owned(),
            keys: Keyring::new(&keys)?,
            classic,
            played,
            timers: BTreeSet::new(),
            real: BTreeMap::new(),
            clock: 1,
            relayed: BTreeSet::new(),
            next_tick: now,
            next_probe: now,
            probe_interval: PROBE_INTERVAL,
            transmits: VecDeque::new(),
        };
        crowd.mirror.join_network(now, network);
        // Alone, it needs no sync.
        crowd.mirror.handle_timeout(now);
        for node in 1..=nodes {
            let alive = crowd.played[node].alive.clone();
            let joined = NetworkEvent {
                r#type: Presence::Join.into(),
                l_time: 1,
                node_name: alive.node.clone(),
                network_id: network.to_owned(),
            };
            crowd.send(now, node, node_address(MIRROR), &alive.encode());
            crowd.send(
                now,
                node,
                node_address(MIRROR),
                &user(&joined.to_gossip_message()),
            );
        }
        Ok(crowd)
    }

    /// Probes less often, as [`Agent::set_slowdown`] does.
    pub fn set_slowdown(&mut self, factor: u32) {
        self.mirror.set_slowdown(factor);
        self.probe_interval = PROBE_INTERVAL * factor;
    }

    pub fn random_node(&self) -> usize {
        rand::random_range(1..self.played.len())
    }

    pub fn add(&mut self, now: Instant, endpoint: Endpoint) {
        self.write(now, &endpoint, false);
        self.endpoints.insert(endpoint.address, endpoint);
    }

    pub fn remove(&mut self, now: Instant, endpoint: &Endpoint) {
        self.write(now, endpoint, true);
        if self
            .endpoints
            .get(&endpoint.address)
            .is_some_and(|at| at.id == endpoint.id)
        {
            self.endpoints.remove(&endpoint.address);
        }
    }

    /// Gives an address to a new endpoint on another node. Either node may be the first to say so.
    pub fn replace(&mut self, now: Instant, address: Ipv4Addr) {
        let Some(old) = self.endpoints.get(&address).cloned() else {
            return;
        };
        let others = self.played.len() - 1;
        let node = (old.node + rand::random_range(0..others.max(2) - 1)) % others + 1;
        let is_late: bool = rand::random();
        if !is_late {
            self.remove(now, &old);
        }
        self.add(now, old.sibling(node, address));
        if is_late {
            self.remove(now, &old);
        }
    }

    fn write(&mut self, now: Instant, endpoint: &Endpoint, deleted: bool) {
        let node = endpoint.node;
        let mut events = Vec::new();
        for (table, value) in endpoint.entries() {
            self.clock += 1;
            let played = &mut self.played[node];
            let (entry, _) = played.entries.insert(Entry {
                l_time: self.clock,
                id: entry_id(table, &endpoint.id),
                owner: played.alive.node.as_str().into(),
                value: value.into(),
                updated: false,
                reap_at: deleted.then(|| now + TOMBSTONE),
            });
            events.push(entry.event(now, &self.network).to_gossip_message());
        }
        let message = user(&networkdb::compound(&events));
        self.send(now, node, node_address(MIRROR), &message);
        if self.classic {
            // Docker's gossip would deliver it many times.
            for to in self.real_nodes(|real| real.active) {
                self.send(now, node, to, &message);
            }
        } else {
            self.timers.insert((now, node));
        }
    }

    fn real_nodes(&self, wanted: impl Fn(&Real) -> bool) -> Vec<SocketAddr> {
        self.real
            .values()
            .filter(|real| wanted(real))
            .map(|real| real.addr)
            .collect()
    }

    fn send(&mut self, now: Instant, from: usize, to: SocketAddr, message: &[u8]) {
        let mut bytes = Vec::new();
        if to == node_address(MIRROR) {
            // Not worth compressing.
            if self
                .keys
                .seal(rand::random(), &[], message, &mut bytes)
                .is_ok()
            {
                self.mirror.handle_datagram(now, node_address(from), &bytes);
                while self.mirror.poll_event().is_some() {}
            }
        } else if let Ok(bytes) = packet::encode(&[message], true, &self.keys, rand::random()) {
            self.transmits
                .push_back((from, Transmit::Datagram { to, bytes }));
        }
    }

    /// Has a message about members reach all real nodes, as gossip through the played ones would.
    fn relay(&mut self, now: Instant, message: Vec<u8>) {
        if self.relayed.insert(message.clone()) {
            for to in self
                .real_nodes(|_| true)
                .into_iter()
                .chain([node_address(MIRROR)])
            {
                self.send(now, self.random_node(), to, &message);
            }
        }
    }

    pub fn handle_datagram(&mut self, now: Instant, from: SocketAddr, to: usize, bytes: &[u8]) {
        if to == MIRROR {
            return self.mirror.handle_datagram(now, from, bytes);
        }
        let is_real = node_at(from).is_none();
        for message in packet::decode(bytes, &self.keys)
            .unwrap_or_default()
            .messages
        {
            match message {
                Message::Ping(ping) => self.send(now, to, from, &encode_ack(ping.seq)),
                Message::IndirectPing(ping) if node_at(ping.target).is_some() => {
                    self.send(now, to, from, &encode_ack(ping.seq));
                }
                Message::User(payload) => self.handle_user(now, from, to, &payload),
                Message::Ack { .. } => self.handle_ack(now, from),
                Message::Alive(alive) if is_real && node_at(alive.addr).is_none() => {
                    if let Some(real) = self.real.get_mut(&alive.node) {
                        real.incarnation = real.incarnation.max(alive.incarnation);
                    }
                    self.relay(now, alive.encode());
                }
                Message::Suspect(accused) if is_real => {
                    self.handle_accusation(now, &accused, kind::SUSPECT)
                }
                Message::Dead(accused) if is_real => {
                    self.handle_accusation(now, &accused, kind::DEAD)
                }
                _ => {}
            }
        }
    }

    fn handle_accusation(&mut self, now: Instant, accused: &Accusation, kind: u8) {
        let message = match self
            .played
            .iter_mut()
            .skip(1)
            .find(|p| p.alive.node == accused.node)
        {
            Some(played) => {
                played.alive.incarnation = played.alive.incarnation.max(accused.incarnation + 1);
                played.alive.encode()
            }
            None => accused.encode(kind),
        };
        self.relay(now, message);
    }

    fn handle_user(&mut self, now: Instant, from: SocketAddr, to: usize, payload: &[u8]) {
        let (node_name, is_real) = (self.played[to].alive.node.clone(), node_at(from).is_none());
        match networkdb::open(payload) {
            Ok(Envelope::Push(Push {
                network_id,
                after,
                upto,
                digest,
                ..
            })) => {
                let receipt = Receipt {
                    node_name,
                    network_id,
                    after,
                    upto,
                    equal: digest.map(|_| true),
                };
                self.send(now, to, from, &user(&receipt.to_gossip_message()));
            }
            Ok(Envelope::Receipt(receipt)) => {
                self.played[to].outbox.handle_receipt(now, &receipt);
                self.timers.insert((now, to));
            }
            Ok(Envelope::Digest(digest)) if !is_real => {
                let same = Digest {
                    node_name,
                    is_reply: true,
                    ..digest
                };
                self.send(now, to, from, &user(&same.to_gossip_message()));
            }
            Ok(Envelope::Network(event)) if self.real.contains_key(&event.node_name) => {
                self.relay(now, user(payload))
            }
            Ok(Envelope::Node(_)) if is_real => self.relay(now, user(payload)),
            _ if is_real => self.send(now, to, node_address(MIRROR), &user(payload)),
            _ => {}
        }
    }

    /// Returns the reply to a request on a stream.
    pub fn handle_stream(
        &mut self,
        now: Instant,
        from: SocketAddr,
        to: usize,
        frame: &[u8],
    ) -> Option<Vec<u8>> {
        if frame.len() < 256
            && let Ok(Frame::Ping(ping)) = stream::open(frame, &self.keys)
        {
            return stream::seal(&encode_ack(ping.seq), &self.keys, rand::random()).ok();
        }
        let of_sender = self
            .real
            .values_mut()
            .filter(|real| real.addr.ip() == from.ip());
        of_sender.for_each(|real| real.asked = to);
        self.mirror.handle_stream(now, from, frame)
    }

    /// Returns what the mirror writes to a stream. Docker waits for the answer to a bulk sync from the node that it has asked.
    pub fn handle_connected(
        &mut self,
        now: Instant,
        id: StreamId,
        to: SocketAddr,
    ) -> Option<Outgoing> {
        let mut outgoing = self.mirror.handle_connected(now, id)?;
        if self.classic
            && let Some(real) = self.real.values().find(|real| real.addr == to)
            && let Ok(Frame::User(payload)) = stream::open(&outgoing.bytes, &self.keys)
            && let Ok(Envelope::BulkSync(mut sync)) = networkdb::open(&payload)
            && !sync.unsolicited
        {
            sync.node_name
                .clone_from(&self.played[real.asked].alive.node);
            let message = stream::encode_user(&networkdb::wrap(
                MessageType::BulkSync,
                sync.encode_to_vec(),
            ));
            outgoing.bytes = stream::seal(&message, &self.keys, rand::random()).ok()?;
        }
        Some(outgoing)
    }

    pub fn poll_timeout(&self) -> Instant {
        let outbox = self.timers.first().map_or(self.next_tick, |(at, _)| *at);
        outbox.min(self.next_tick).min(self.mirror.poll_timeout())
    }

    pub fn handle_timeout(&mut self, now: Instant) {
        if self.mirror.poll_timeout() <= now {
            self.mirror.handle_timeout(now);
        }
        if self.next_tick <= now {
            self.next_tick = now + TICK;
            self.find_real_nodes(now);
        }
        if self.next_probe <= now {
            self.next_probe = now + self.probe_interval;
            self.probe(now);
        }
        while let Some((_, node)) = self.timers.first().copied().filter(|(at, _)| *at <= now) {
            self.timers.pop_first();
            self.push(now, node);
        }
    }

    fn find_real_nodes(&mut self, now: Instant) {
        while self.mirror.poll_event().is_some() {}
        let real = |peers: Vec<gossip::Peer>| {
            let peers = peers
                .into_iter()
                .map(|peer| (peer.name, SocketAddr::new(peer.addr, 7946)));
            BTreeMap::from_iter(peers.filter(|(_, addr)| node_at(*addr).is_none()))
        };
        for (name, addr) in real(self.mirror.cluster_peers()) {
            self.real
                .retain(|other, real| real.addr != addr || *other == name);
            self.real.entry(name).or_insert(Real {
                addr,
                incarnation: 1,
                active: false,
                missed: 0,
                asked: MIRROR,
            });
        }
        let active = real(self.mirror.network_peers(&self.network));
        let mut appeared = Vec::new();
        for (name, real) in &mut self.real {
            let was_active = std::mem::replace(&mut real.active, active.contains_key(name));
            appeared.extend((real.active && !was_active).then(|| name.clone()));
        }
        appeared.iter().for_each(|name| self.check(now, name));
    }

    /// All played nodes make sure that a real one has their entries.
    fn check(&mut self, now: Instant, name: &str) {
        if !self.classic {
            for (node, played) in self.played.iter_mut().enumerate().skip(1) {
                played.outbox.check(now, name);
                self.timers.insert((now, node));
            }
        }
    }

    /// Pings each real node. Those that have missed a ping are suspected, each time by another node.
    fn probe(&mut self, now: Instant) {
        let names: Vec<String> = self.real.keys().cloned().collect();
        for node in names {
            let from = self.random_node();
            let source = self.played[from].alive.clone();
            let Some(real) = self.real.get_mut(&node) else {
                continue;
            };
            let (to, incarnation) = (real.addr, real.incarnation);
            real.missed += 1;
            if real.missed > 2 {
                let accusation = Accusation {
                    incarnation,
                    node: node.clone(),
                    from: source.node.clone(),
                };
                self.relay(now, accusation.encode(kind::SUSPECT));
            }
            let ping = Ping {
                seq: 1,
                node,
                source: Some(source.addr),
                source_node: source.node,
            };
            self.send(now, from, to, &ping.encode());
        }
    }

    fn handle_ack(&mut self, now: Instant, from: SocketAddr) {
        let real = self.real.iter_mut().find(|(_, real)| real.addr == from);
        if let Some((name, missed)) =
            real.map(|(name, real)| (name.clone(), std::mem::take(&mut real.missed)))
            && missed > 2
        {
            self.check(now, &name);
        }
    }

    fn push(&mut self, now: Instant, node: usize) {
        let Played {
            alive,
            entries,
            outbox,
        } = &mut self.played[node];
        let own = entries.of(&alive.node);
        if outbox.announcement_due(own).is_some_and(|at| at <= now) {
            // Also those that have failed, but not those that were never in the network.
            let real = self
                .real
                .iter()
                .filter(|(_, real)| real.active || real.missed > 2);
            outbox.announce(now, own, real.map(|(name, _)| name.as_str()));
        }
        let header = Push {
            node_name: alive.node.clone(),
            network_id: self.network.clone(),
            joined: 1,
            ..Push::default()
        };
        let pushes = outbox.poll(now, own, &header, |name| {
            self.real.get(name).is_some_and(|real| real.active)
        });
        self.timers
            .extend(outbox.poll_timeout(own).map(|at| (at, node)));
        for (push, names) in pushes {
            let to: Vec<_> = names
                .iter()
                .filter_map(|name| Some(self.real.get(&**name)?.addr))
                .collect();
            to.into_iter()
                .for_each(|to| self.send(now, node, to, &user(&push.to_gossip_message())));
        }
    }

    /// Returns the next thing to send to a real node, and its sender.
    pub fn poll_transmit(&mut self, now: Instant) -> Option<(usize, Transmit)> {
        while let Some(transmit) = self.mirror.poll_transmit() {
            let (Transmit::Datagram { to, .. } | Transmit::Connect { to, .. }) = transmit;
            match (node_at(to), transmit) {
                (None, transmit) => self.transmits.push_back((MIRROR, transmit)),
                (Some(node), Transmit::Datagram { bytes, .. }) => {
                    self.handle_datagram(now, node_address(MIRROR), node, &bytes)
                }
                (Some(_), Transmit::Connect { stream, .. }) => {
                    self.mirror.handle_stream_failed(now, stream)
                }
            }
        }
        self.transmits.pop_front()
    }
}
