//! NetworkDB's data: peers, networks, entries, and the messages that wait to be sent.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    net::SocketAddr,
    time::{Duration, Instant},
};

use bytes::Bytes;

use super::{clock::Clock, returned_nodes::ReturnedNodes};
use crate::{
    broadcast::{GossipSchedule, Queue},
    model::Event,
    wire::networkdb::{Change, TableEvent},
};

/// How long tombstones and the entries of failed nodes are kept.
pub const REAP_ENTRY: Duration = Duration::from_secs(30 * 60);
/// How long a network is kept after this node left it: longer than the tombstones in it.
pub const REAP_NETWORK: Duration = Duration::from_secs(30 * 60 + 25);
/// How long the name of a failed or departed node is kept.
pub const REAP_NODE: Duration = Duration::from_secs(24 * 3600);
pub const REAP_PERIOD: Duration = Duration::from_secs(5);
/// How long the entries of a node that returned from failure stay hidden if it sends no bulk sync.
pub const RETURN_GRACE: Duration = Duration::from_millis(500);

#[derive(Debug)]
pub struct NetworkDb {
    /// This node.
    pub(super) name: String,
    pub(super) addr: SocketAddr,
    pub(super) network_clock: Clock,
    pub(super) table_clock: Clock,
    /// All other nodes that SWIM reported, by name.
    pub(super) peers: BTreeMap<String, Peer>,
    /// Networks that this node has joined or recently left, by id.
    pub(super) networks: BTreeMap<String, Network>,
    pub(super) node_broadcasts: Queue,
    pub(super) network_broadcasts: Queue,
    pub(super) returned_nodes: ReturnedNodes,
    /// Peers that have not answered our bulk sync yet, and when we give up on each.
    pub(super) pending_syncs: BTreeMap<String, Instant>,
    pub(super) next_reap: Instant,
    pub(super) rejected: u64,
    pub(super) events: VecDeque<Event>,
    pub(super) stream_requests: VecDeque<StreamRequest>,
}

/// A stream that NetworkDB wants opened.
#[derive(Debug, PartialEq, Eq)]
pub enum StreamRequest {
    /// A join push/pull with a node that returned, followed by a bulk sync.
    Rejoin { to: SocketAddr },
    /// A bulk sync of all networks that this node shares with the peer.
    BulkSync { peer: String },
    /// The answer to a peer's bulk sync.
    BulkSyncReply { peer: String, networks: Vec<String> },
    /// A message that is too long for a datagram.
    UserMessage { to: SocketAddr, payload: Vec<u8> },
}

impl NetworkDb {
    pub fn new(now: Instant, name: String, addr: SocketAddr) -> Self {
        Self {
            name,
            addr,
            network_clock: Clock::default(),
            table_clock: Clock::default(),
            peers: BTreeMap::new(),
            networks: BTreeMap::new(),
            node_broadcasts: Queue::default(),
            network_broadcasts: Queue::default(),
            returned_nodes: ReturnedNodes::new(now),
            pending_syncs: BTreeMap::new(),
            next_reap: now + REAP_PERIOD,
            rejected: 0,
            events: VecDeque::new(),
            stream_requests: VecDeque::new(),
        }
    }

    pub fn poll_event(&mut self) -> Option<Event> {
        self.events.pop_front()
    }
    pub fn poll_stream_request(&mut self) -> Option<StreamRequest> {
        self.stream_requests.pop_front()
    }
    /// Returns how many messages were malformed or had an impossible Lamport time.
    pub fn rejected(&self) -> u64 {
        self.rejected
    }
    pub fn addr_of(&self, name: &str) -> Option<SocketAddr> {
        self.peers.get(name).map(|peer| peer.addr)
    }
}

/// Another node of the cluster.
#[derive(Debug)]
pub struct Peer {
    pub addr: SocketAddr,
    /// Whether it runs Pontoon and so confirms entries.
    pub confirms: bool,
    /// Lamport time of its last node event.
    pub l_time: u64,
    /// Whether SWIM considers it alive or suspect.
    pub up: bool,
    /// Whether it announced that it leaves, or another node took over its address.
    pub left: bool,
    /// When `up` or `left` last changed.
    pub since: Instant,
    /// By network id.
    pub attachments: BTreeMap<String, Attachment>,
    /// Set after a return from failure: entries stay hidden until the peer sends a bulk sync, or until this time.
    pub hidden_until: Option<Instant>,
}

impl Peer {
    pub fn is_active(&self) -> bool {
        self.up && !self.left
    }
    pub fn is_failed(&self) -> bool {
        !self.up && !self.left
    }
    pub fn failed_since(&self) -> Option<Instant> {
        self.is_failed().then_some(self.since)
    }
    /// Whether its entries are reported to the user.
    pub fn entries_visible(&self) -> bool {
        self.is_active() && self.hidden_until.is_none()
    }
    pub fn is_attached(&self, network: &str) -> bool {
        self.attachments
            .get(network)
            .is_some_and(Attachment::is_live)
    }
}

/// A peer's membership of one network.
#[derive(Debug)]
pub struct Attachment {
    pub l_time: u64,
    /// Set when the peer left the network: when to forget that.
    pub reap_at: Option<Instant>,
}

impl Attachment {
    pub fn is_live(&self) -> bool {
        self.reap_at.is_none()
    }
}

/// A network that this node has joined or recently left.
#[derive(Debug)]
pub struct Network {
    /// Lamport time at which this node joined or left.
    pub l_time: u64,
    pub joined_at: Instant,
    /// Set when this node left the network: when to forget it.
    pub reap_at: Option<Instant>,
    /// Whether a peer has answered a bulk sync. Until then, events of other nodes are not relayed.
    pub in_sync: bool,
    /// By table and key.
    pub entries: BTreeMap<(String, String), Entry>,
    /// Peers that confirmed the current value of an entry of this node, by table and key.
    pub confirmed_by: BTreeMap<(String, String), BTreeSet<String>>,
    /// Events of this node.
    pub broadcasts: Queue,
    /// Events of other nodes, sent in the room that is left.
    pub rebroadcasts: Queue,
    pub scheduled_syncs: BTreeSet<Instant>,
    pub schedule: GossipSchedule,
}

impl Network {
    pub fn new(now: Instant) -> Self {
        Self {
            l_time: 0,
            joined_at: now,
            reap_at: None,
            in_sync: false,
            entries: BTreeMap::new(),
            confirmed_by: BTreeMap::new(),
            broadcasts: Queue::default(),
            rebroadcasts: Queue::default(),
            scheduled_syncs: BTreeSet::new(),
            schedule: GossipSchedule::new(now),
        }
    }

    pub fn is_joined(&self) -> bool {
        self.reap_at.is_none()
    }

    /// Returns when the next round of gossip is due, if there is anything to send.
    pub fn gossip_at(&self) -> Option<Instant> {
        let idle = self.broadcasts.is_empty() && self.rebroadcasts.is_empty();
        let unsent = self.broadcasts.has_unsent() || self.rebroadcasts.has_unsent();
        (!idle && self.is_joined()).then(|| self.schedule.due(unsent))
    }
}

/// One row of a table, or the tombstone of a deleted one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    pub l_time: u64,
    pub owner: String,
    pub value: Bytes,
    /// Set for a tombstone: when to forget it.
    pub reap_at: Option<Instant>,
}

impl Entry {
    pub fn deleted(&self) -> bool {
        self.reap_at.is_some()
    }

    /// Compares Lamport times, and owner names if the times are equal.
    pub fn is_newer_than(&self, other: &Entry) -> bool {
        (self.l_time, &self.owner) > (other.l_time, &other.owner)
    }

    pub fn event(
        &self,
        now: Instant,
        network: &str,
        table: &str,
        key: &str,
        change: Change,
    ) -> TableEvent {
        let residual = self
            .reap_at
            .map_or(0, |at| at.saturating_duration_since(now).as_secs().max(1));
        TableEvent {
            r#type: change.into(),
            l_time: self.l_time,
            node_name: self.owner.clone(),
            network_id: network.to_owned(),
            table_name: table.to_owned(),
            key: key.to_owned(),
            value: self.value.clone(),
            residual_reap_time: residual as i32,
        }
    }
}
