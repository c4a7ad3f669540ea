//! NetworkDB's data: peers, networks, entries, and the messages that wait to be sent.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    net::SocketAddr,
    time::{Duration, Instant},
};

use super::{
    clock::Clock, outbox::Outbox, pull_progress::Pull, returned_nodes::ReturnedNodes,
    table::Entries,
};
use crate::{
    broadcast::{GossipSchedule, Queue},
    model::Event,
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

/// Pulls wait while the user has more events than this to take.
const MAX_EVENTS: usize = 2048;

#[derive(Debug)]
pub struct NetworkDb {
    /// This node.
    pub(super) name: String,
    pub(super) addr: SocketAddr,
    pub(super) network_clock: Clock,
    pub(super) table_clock: Clock,
    /// All other nodes that SWIM reported, by name.
    pub(super) peers: BTreeMap<String, Peer>,
    /// Indexes of `peers`: those that have failed, and the active ones that know only Docker's protocol.
    pub(super) failed: BTreeSet<String>,
    pub(super) classic: BTreeSet<String>,
    /// Peers that have returned from failure. Their entries stay hidden until they have synced, or until this time.
    pub(super) hidden: BTreeMap<String, Instant>,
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
    /// Peer and network of the pulls whose next request can be sent.
    pub(super) waiting_pulls: VecDeque<(String, String)>,
    pub(super) datagrams: VecDeque<Datagram>,
}

/// A message for some nodes, in a datagram of its own.
#[derive(Debug)]
pub struct Datagram {
    pub to: Vec<SocketAddr>,
    pub payload: Vec<u8>,
}

/// A stream that NetworkDB wants opened.
#[derive(Debug, PartialEq, Eq)]
pub enum StreamRequest {
    /// A join push/pull with a node that returned, followed by a bulk sync.
    Rejoin { to: SocketAddr },
    /// A push/pull, unless the cluster's members have this digest here, too.
    PushPullUnless { to: SocketAddr, digest: u64 },
    /// The next request of a pull.
    Pull { peer: String, network: String },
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
            failed: BTreeSet::new(),
            classic: BTreeSet::new(),
            hidden: BTreeMap::new(),
            networks: BTreeMap::new(),
            node_broadcasts: Queue::default(),
            network_broadcasts: Queue::default(),
            returned_nodes: ReturnedNodes::new(now),
            pending_syncs: BTreeMap::new(),
            next_reap: now + REAP_PERIOD,
            rejected: 0,
            events: VecDeque::new(),
            stream_requests: VecDeque::new(),
            waiting_pulls: VecDeque::new(),
            datagrams: VecDeque::new(),
        }
    }

    pub fn poll_event(&mut self) -> Option<Event> {
        if self.events.is_empty() {
            // A bulk sync has queued an event for each entry of the network.
            self.events.shrink_to(64);
        }
        self.events.pop_front()
    }
    pub fn poll_stream_request(&mut self) -> Option<StreamRequest> {
        self.stream_requests.pop_front().or_else(|| {
            let (peer, network) = self
                .waiting_pulls
                .pop_front_if(|_| self.events.len() < MAX_EVENTS)?;
            Some(StreamRequest::Pull { peer, network })
        })
    }

    pub fn poll_datagram(&mut self) -> Option<Datagram> {
        self.datagrams.pop_front()
    }

    pub(super) fn send(&mut self, to: SocketAddr, payload: Vec<u8>) {
        self.datagrams.push_back(Datagram {
            to: vec![to],
            payload,
        });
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
    /// Whether it takes pushes and pulls, and so needs neither table gossip nor bulk syncs.
    pub digests: bool,
    /// Lamport time of its last node event.
    pub l_time: u64,
    /// Whether SWIM considers it alive or suspect.
    pub up: bool,
    /// Whether it announced that it leaves, or another node took over its address.
    pub left: bool,
    /// When `up` or `left` last changed.
    pub since: Instant,
    pub first_seen: Instant,
    /// The last node whose entry has lost against one of this node: perhaps the same host at
    /// another address. It is asked again when this node is gone.
    pub successor: Option<String>,
    /// By network id.
    pub attachments: BTreeMap<String, Attachment>,
}

impl Peer {
    pub fn is_active(&self) -> bool {
        self.up && !self.left
    }
    pub fn is_failed(&self) -> bool {
        !self.up && !self.left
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
    /// Whether a bulk sync or pull has ended. Until then, events of other nodes are not relayed.
    pub in_sync: bool,
    pub entries: Entries,
    pub outbox: Outbox,
    /// By peer.
    pub pulls: BTreeMap<String, Pull>,
    /// When to give up on the answer to a digest, and from whom.
    pub unanswered_digest: Option<(Instant, String)>,
    /// Peers that confirmed the current value of an entry of this node, by its id.
    pub confirmed_by: BTreeMap<Box<str>, BTreeSet<String>>,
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
            entries: Entries::default(),
            outbox: Outbox::new(now),
            pulls: BTreeMap::new(),
            unanswered_digest: None,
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
