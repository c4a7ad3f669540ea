//! The data of SWIM: this node, the other members, and the actions that wait to be carried out.

use std::{
    collections::VecDeque,
    net::SocketAddr,
    time::{Duration, Instant},
};

use rand::rngs::StdRng;

use super::{
    members::{Member, Members},
    prober::Prober,
};
use crate::{
    broadcast::Queue,
    wire::message::{Accusation, Alive, Versions, knows_digests},
};

const MAX_HEALTH: u32 = 7;
/// The metadata in which a node says that it runs Pontoon. Docker's nodes send none.
pub const PONTOON_META: &[u8] = b"pontoon";

/// A task for the agent.
#[derive(Debug, PartialEq, Eq)]
pub enum Action {
    Send {
        to: SocketAddr,
        messages: Vec<Vec<u8>>,
        /// Add a CRC, which receivers check from protocol version 5 on.
        crc: bool,
        /// Fill up the datagram with gossip.
        piggyback: bool,
    },
    /// Ping over a stream. Call [`Swim::handle_stream_ack`] if the answer comes within `timeout`.
    StreamPing {
        to: SocketAddr,
        seq: u32,
        message: Vec<u8>,
        timeout: Duration,
    },
    /// A node joined or returned from failure.
    Up {
        name: String,
        addr: SocketAddr,
        is_pontoon: bool,
        /// It and this node both know digests.
        digests: bool,
    },
    /// A node answers again before it was declared dead. Messages sent in between, in either direction, may be lost.
    Recovered {
        name: String,
        /// It was this node's probe that went unanswered, so this node may have been the one that was cut off.
        missed_our_probe: bool,
    },
    /// A node that knows digests has answered a probe over TCP, but not over UDP.
    OnlyStreams {
        name: String,
        addr: SocketAddr,
        is_suspect: bool,
    },
    Failed {
        name: String,
    },
    Left {
        name: String,
    },
}

#[derive(Debug)]
pub struct Swim {
    /// This node's own `alive` message.
    pub(super) local: Alive,
    pub(super) has_left: bool,
    pub(super) members: Members,
    /// Lifeguard's health score (memberlist's `awareness`). 0 is healthy; a higher score makes this node wait longer before
    /// it suspects others.
    health: u32,
    last_seq: u32,
    pub(super) prober: Prober,
    pub queue: Queue,
    pub(super) actions: VecDeque<Action>,
}

impl Swim {
    pub fn new(
        now: Instant,
        rng: &mut StdRng,
        name: String,
        addr: SocketAddr,
        versions: Versions,
    ) -> Self {
        Self {
            local: Alive {
                incarnation: 1,
                node: name,
                addr,
                meta: PONTOON_META.to_vec(),
                versions,
            },
            has_left: false,
            members: Members::default(),
            health: 0,
            last_seq: 0,
            prober: Prober::new(now, rng),
            queue: Queue::default(),
            actions: VecDeque::new(),
        }
    }

    pub fn name(&self) -> &str {
        &self.local.node
    }
    pub fn addr(&self) -> SocketAddr {
        self.local.addr
    }
    pub fn has_left(&self) -> bool {
        self.has_left
    }
    pub fn health(&self) -> u32 {
        self.health
    }
    pub fn poll_action(&mut self) -> Option<Action> {
        self.actions.pop_front()
    }

    pub(super) fn improve_health(&mut self) {
        self.health = self.health.saturating_sub(1);
    }
    pub(super) fn worsen_health(&mut self, by: u32) {
        self.health = (self.health + by).min(MAX_HEALTH);
    }

    pub(super) fn next_seq(&mut self) -> u32 {
        self.last_seq = self.last_seq.wrapping_add(1);
        self.last_seq
    }

    /// Returns the message in which this node calls a member suspect or dead.
    pub(super) fn accuse(&self, member: &Member) -> Accusation {
        Accusation {
            incarnation: member.alive.incarnation,
            node: member.alive.node.clone(),
            from: self.local.node.clone(),
        }
    }

    /// Whether the node at `addr` checks CRCs.
    pub fn checks_crc(&self, addr: SocketAddr) -> bool {
        self.members.at(addr).any(Member::checks_crc)
    }

    /// Whether this node and the other both know digests.
    pub(super) fn shares_digests(&self, other: &Alive) -> bool {
        knows_digests(&self.local.versions) && knows_digests(&other.versions)
    }

    /// Sends messages in a datagram of their own.
    pub(super) fn send(&mut self, to: SocketAddr, messages: Vec<Vec<u8>>) {
        let crc = self.checks_crc(to);
        self.actions.push_back(Action::Send {
            to,
            messages,
            crc,
            piggyback: false,
        });
    }

    /// Sends a message in a datagram that is filled up with gossip.
    pub(super) fn send_with_gossip(&mut self, to: SocketAddr, message: Vec<u8>) {
        self.actions.push_back(Action::Send {
            to,
            messages: vec![message],
            crc: false,
            piggyback: true,
        });
    }
}
