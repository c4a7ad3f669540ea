//! One gossip node, without sockets, clock or randomness of its own.
//!
//! Datagrams, stream data and the time go in; datagrams to send, streams to open and events for the user come out. After
//! every call, the runner (or a simulation) empties [`Agent::poll_transmit`] and [`Agent::poll_event`]. At the time that
//! [`Agent::poll_timeout`] returns, it calls [`Agent::handle_timeout`].

mod gossip;
mod streams;
mod transmit;

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    net::SocketAddr,
    time::{Duration, Instant},
};

use bytes::Bytes;
use rand::{RngExt, rngs::StdRng};

use crate::{
    broadcast::{GossipSchedule, Round, pick},
    model::{Confirmations, Event, Peer, Stats},
    networkdb::{NetworkDb, StreamRequest},
    swim::{Action, Swim},
    wire::{
        self, compound,
        crypto::Keyring,
        message::{DIGESTS, Message, VERSIONS},
        networkdb::Presence,
        packet,
        sync::Digest,
    },
};
use transmit::Exchange;
pub use transmit::{Outgoing, StreamId, Transmit};

/// memberlist's `PushPullInterval`.
const PUSH_PULL_INTERVAL: Duration = Duration::from_secs(30);
/// In clusters larger than this, each node does fewer push/pulls (memberlist's `pushPullScaleThreshold`).
const PUSH_PULL_SCALE: f64 = 32.0;
/// Where datagrams are blocked, syncs over streams carry all news. A node then does this many in
/// each push/pull interval.
const STREAM_SYNCS: u32 = 10;
/// With this many open streams, no more datagrams are repeated over one.
const MAX_STREAMS_FOR_DATAGRAMS: usize = 32;
/// How often to try to reach failed nodes and absent managers. Docker does it every 1 s and 60 s.
const RECONNECT_INTERVAL: Duration = Duration::from_millis(500);
/// Maximum number of simultaneous joins to one address.
const MAX_JOINS: usize = 3;

pub struct Config {
    /// See [`crate::Config`].
    pub node_name: String,
    pub advertise: SocketAddr,
    pub keys: Vec<Vec<u8>>,
    /// Speak only Docker's protocol, as releases up to 16a60e5 do: for simulations of mixed clusters.
    pub classic: bool,
    /// The only source of randomness, also for encryption nonces: seed it from the operating system in production.
    pub rng: StdRng,
}

pub struct Agent {
    rng: StdRng,
    keys: Keyring,
    swim: Swim,
    db: NetworkDb,
    bootstrap: Vec<SocketAddr>,
    streams: BTreeMap<StreamId, (SocketAddr, Exchange)>,
    last_stream: u64,
    /// For gossip to the whole cluster; each network has its own schedule.
    schedule: GossipSchedule,
    next_push_pull: Instant,
    next_stream_sync: Instant,
    /// Nodes that only streams have reached, and until when they count as such.
    without_datagrams: BTreeMap<SocketAddr, Instant>,
    next_reconnect: Instant,
    rejected_packets: u64,
    rejected_streams: u64,
    transmits: VecDeque<Transmit>,
}

impl Agent {
    pub fn new(now: Instant, config: Config) -> Result<Self, wire::Error> {
        let Config {
            node_name,
            advertise,
            keys,
            classic,
            mut rng,
        } = config;
        let versions = if classic { VERSIONS } else { DIGESTS };
        Ok(Self {
            keys: Keyring::new(&keys)?,
            swim: Swim::new(now, &mut rng, node_name.clone(), advertise, versions),
            db: NetworkDb::new(now, node_name, advertise),
            bootstrap: Vec::new(),
            streams: BTreeMap::new(),
            last_stream: 0,
            schedule: GossipSchedule::new(now),
            next_push_pull: now + PUSH_PULL_INTERVAL.mul_f64(rng.random()),
            next_stream_sync: now,
            without_datagrams: BTreeMap::new(),
            next_reconnect: now,
            rejected_packets: 0,
            rejected_streams: 0,
            transmits: VecDeque::new(),
            rng,
        })
    }

    // ---- commands ----

    /// Replaces the key ring; the first key becomes the primary. On an error the old ring stays in use.
    pub fn set_keys(&mut self, keys: &[Vec<u8>]) -> Result<(), wire::Error> {
        self.keys = Keyring::new(keys)?;
        Ok(())
    }

    /// Sets the addresses to join through. They are tried now, and again whenever no live node has them.
    pub fn set_bootstrap(&mut self, now: Instant, addrs: Vec<SocketAddr>) {
        self.bootstrap = addrs;
        self.next_reconnect = now;
    }

    /// See [`crate::Gossip::set_respite`].
    pub fn set_respite(&mut self, respite: Duration) {
        self.swim.set_respite(respite);
    }

    /// See [`crate::Gossip::set_slowdown`].
    pub fn set_slowdown(&mut self, factor: u32) {
        self.swim.set_slowdown(factor);
    }

    pub fn join_network(&mut self, now: Instant, network: &str) {
        self.db.join_network(now, network);
    }
    pub fn leave_network(&mut self, now: Instant, network: &str) {
        self.db.leave_network(now, network);
    }
    pub fn set_entry(&mut self, now: Instant, network: &str, table: &str, key: &str, value: Bytes) {
        self.db.set_entry(now, network, table, key, value);
    }
    pub fn delete_entry(&mut self, now: Instant, network: &str, table: &str, key: &str) {
        self.db.delete_entry(now, network, table, key);
    }
    pub fn confirm(&mut self, network: &str, table: &str, key: &str, value: &Bytes) {
        self.db.confirm(network, table, key, value);
    }

    pub fn confirmations(&self, network: &str, table: &str, key: &str) -> Option<Confirmations> {
        self.db.confirmations(network, table, key)
    }
    pub fn cluster_peers(&self) -> Vec<Peer> {
        self.db.cluster_peers()
    }
    /// Whether a node that is alive or suspect has this address.
    pub fn has_member_at(&self, address: std::net::IpAddr) -> bool {
        self.swim.is_up_on(address)
    }
    pub fn has_docker_at(&self, addrs: &[SocketAddr]) -> bool {
        self.db.has_docker_at(addrs)
    }
    pub fn network_peers(&self, network: &str) -> Vec<Peer> {
        self.db.network_peers(network)
    }

    /// Starts to announce that this node leaves. [`Agent::has_left`] returns true once that was sent often enough.
    pub fn leave(&mut self) {
        self.db.announce(Presence::Leave);
        self.swim.leave();
    }
    pub fn has_left(&self) -> bool {
        let sent = self.swim.queue.is_empty() && !self.db.has_cluster_gossip();
        self.swim.has_left() && (sent || self.swim.up().next().is_none())
    }

    pub fn stats(&self) -> Stats {
        let (networks, entries, queued) = self.db.counts();
        Stats {
            members: self.db.cluster_peers().len(),
            failed: self.db.failed_peers().count(),
            networks,
            entries,
            queued: queued + self.swim.queue.len(),
            streams: self.streams.len(),
            rejected_packets: self.rejected_packets,
            rejected_streams: self.rejected_streams,
            rejected_events: self.db.rejected(),
            health: self.swim.health(),
        }
    }

    // ---- input and output ----

    pub fn handle_datagram(&mut self, now: Instant, from: SocketAddr, bytes: &[u8]) {
        let decoded = match packet::decode(bytes, &self.keys) {
            Ok(decoded) => decoded,
            Err(error) => {
                tracing::debug!(%from, %error, "rejecting a gossip datagram");
                self.rejected_packets += 1;
                return;
            }
        };
        self.rejected_packets += decoded.rejected as u64;
        for message in decoded.messages {
            match message {
                Message::User(payload) => self.db.handle(now, &payload),
                other => self.swim.handle(now, &mut self.rng, from, other),
            }
        }
        self.process_actions(now);
    }

    pub fn handle_timeout(&mut self, now: Instant) {
        self.swim.handle_timeout(now, &mut self.rng);
        self.db.handle_timeout(now, &mut self.rng);
        if self.gossip_at().is_some_and(|at| at <= now) {
            self.gossip(now);
        }
        if self.next_push_pull <= now {
            self.next_push_pull = now + push_pull_interval(self.swim.cluster_size());
            match self.swim.random_alive(&mut self.rng) {
                Some((to, true)) => {
                    let digest = Digest {
                        node_name: self.swim.name().to_owned(),
                        digest: self.members_digest(),
                        ..Digest::default()
                    };
                    self.send_user(&[to], &digest.to_gossip_message());
                }
                Some((to, false)) => self.connect(to, Exchange::PushPull { join: false }),
                None => {}
            }
        }
        if self.next_reconnect <= now {
            self.next_reconnect = now + RECONNECT_INTERVAL.mul_f64(self.rng.random_range(0.9..1.1));
            self.reconnect();
            self.without_datagrams.retain(|_, until| *until > now);
        }
        self.process_actions(now);
    }

    /// Returns when to call [`Agent::handle_timeout`] next.
    pub fn poll_timeout(&self) -> Instant {
        let own = [
            self.next_push_pull,
            self.next_reconnect,
            self.swim.poll_timeout(),
        ];
        let own = own.into_iter().chain(self.gossip_at());
        own.fold(self.db.poll_timeout(), Instant::min)
    }

    pub fn poll_transmit(&mut self) -> Option<Transmit> {
        if self.transmits.is_empty() {
            if let Some(datagram) = self.db.poll_datagram() {
                self.send_user(&datagram.to, &datagram.payload);
                // A stopping task waits only two seconds for the others to hear of it.
                for to in datagram.to {
                    if self.without_datagrams.contains_key(&to)
                        && self.streams.len() < MAX_STREAMS_FOR_DATAGRAMS
                    {
                        let payload = datagram.payload.clone();
                        self.connect(to, Exchange::User { payload });
                    }
                }
            }
            while let Some(request) = self.db.poll_stream_request() {
                self.open_requested_stream(request);
            }
        }
        self.transmits.pop_front()
    }

    /// The digest of what a push/pull would carry.
    fn members_digest(&self) -> u64 {
        self.swim.digest() ^ self.db.attachments_digest()
    }

    pub fn poll_event(&mut self) -> Option<Event> {
        self.db.poll_event()
    }

    /// Carries out the actions that SWIM has queued.
    fn process_actions(&mut self, now: Instant) {
        while let Some(action) = self.swim.poll_action() {
            self.handle_swim_action(now, action);
        }
    }

    fn handle_swim_action(&mut self, now: Instant, action: Action) {
        match action {
            Action::Send {
                to,
                mut messages,
                crc,
                piggyback,
            } => {
                if piggyback {
                    let used: usize = messages
                        .iter()
                        .map(|m| m.len() + compound::PART_HEADER)
                        .sum();
                    messages.extend(self.broadcasts(Round::All, used).into_iter().map(Vec::from));
                }
                self.send(to, &messages, crc);
            }
            Action::StreamPing {
                to,
                seq,
                message,
                timeout,
            } => {
                self.connect_within(to, Exchange::Ping { seq, message }, timeout);
            }
            Action::Up {
                name,
                addr,
                is_pontoon,
                digests,
            } => {
                self.db
                    .peer_up(now, &mut self.rng, &name, addr, is_pontoon, digests);
            }
            Action::Recovered {
                name,
                missed_our_probe,
            } => {
                self.db.handle_return(now, &mut self.rng, &name);
                if missed_our_probe {
                    self.db.sync_all_networks(now);
                }
            }
            Action::OnlyStreams {
                name,
                addr,
                is_suspect,
            } => {
                self.without_datagrams
                    .insert(addr, now + PUSH_PULL_INTERVAL);
                // The digests that start a sync do not arrive. A suspect cannot wait: only a
                // push/pull lets it refute the suspicion.
                if is_suspect || self.next_stream_sync <= now {
                    let interval = push_pull_interval(self.swim.cluster_size());
                    self.next_stream_sync = now + interval / STREAM_SYNCS;
                    self.connect(addr, Exchange::PushPull { join: false });
                    self.db.sync_with(name);
                }
            }
            Action::Failed { name } => self.db.peer_failed(now, &name),
            Action::Left { name } => self.db.peer_left(now, &name),
        }
    }

    fn open_requested_stream(&mut self, request: StreamRequest) {
        match request {
            StreamRequest::Rejoin { to } => self.connect(to, Exchange::PushPull { join: true }),
            StreamRequest::PushPullUnless { to, digest } => {
                if self.push_pulls_in_progress(to, false) == 0 && digest != self.members_digest() {
                    self.connect(to, Exchange::PushPull { join: false });
                }
            }
            StreamRequest::Pull { peer, network } => {
                if let Some(to) = self.db.addr_of(&peer) {
                    self.connect(to, Exchange::Pull { peer, network });
                }
            }
            StreamRequest::BulkSync { peer } => {
                let networks = self.db.common_networks(&peer);
                self.bulk_sync(peer, networks, true);
            }
            StreamRequest::BulkSyncReply { peer, networks } => {
                self.bulk_sync(peer, networks, false)
            }
            StreamRequest::UserMessage { to, payload } => {
                self.connect(to, Exchange::User { payload })
            }
        }
    }

    fn bulk_sync(&mut self, peer: String, networks: Vec<String>, unsolicited: bool) {
        if let Some(to) = self.db.addr_of(&peer)
            && !networks.is_empty()
        {
            self.connect(
                to,
                Exchange::BulkSync {
                    peer,
                    networks,
                    unsolicited,
                },
            );
        }
    }

    /// Tries to join through bootstrap addresses without a live node, and through one failed node.
    fn reconnect(&mut self) {
        if self.swim.has_left() {
            return;
        }
        let missing = self.bootstrap.iter().copied();
        let missing =
            missing.filter(|addr| *addr != self.swim.addr() && !self.swim.is_up_at(*addr));
        let mut targets: BTreeSet<SocketAddr> = missing.collect();
        targets.extend(pick(&mut self.rng, self.db.failed_peers().collect(), 1));
        for to in targets {
            if self.push_pulls_in_progress(to, true) < MAX_JOINS {
                self.connect(to, Exchange::PushPull { join: true });
            }
        }
    }
}

fn push_pull_interval(nodes: usize) -> Duration {
    let nodes = nodes as f64;
    if nodes <= PUSH_PULL_SCALE {
        return PUSH_PULL_INTERVAL;
    }
    PUSH_PULL_INTERVAL.mul_f64((nodes.log2() - PUSH_PULL_SCALE.log2()).ceil() + 1.0)
}
