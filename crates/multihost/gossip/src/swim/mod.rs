//! SWIM membership with Lifeguard's refinements, as memberlist implements it: which nodes are alive.
//!
//! ```text
//!             alive (newer incarnation)
//!        ┌──────────────◄───────────────┐
//!   ┌────▼──┐ probe failed ┌─────────┐  │  ┌──────┐ 30 s
//!   │ Alive ├─────────────►│ Suspect ├──┴─►│ Dead ├──────► forgotten
//!   └───┬───┘ or gossip    └─────────┘     └──────┘
//!       │ announces it, or another node takes its address  ┌──────┐ 24 h
//!       └─────────────────────────────────────────────────►│ Left ├──────► forgotten
//!                                                          └──────┘
//! ```
//!
//! Four additions to memberlist let a cluster recover from a partition after one contact and one round trip. They are
//! compatible with memberlist's nodes:
//!
//! * A node that missed a probe is pinged until it answers or is declared dead. It may have lost messages meanwhile, so they
//!   are sent again ([`Action::Recovered`]).
//! * A node that is called suspect or dead refutes that to the sender directly, not only by gossip.
//! * If a push/pull says that a dead member is alive, the member is pinged at once ([`Swim::merge`]).
//! * A new name at a member's address replaces that member here too, not only in NetworkDB.

mod members;
mod membership;
mod probe;
mod prober;
mod state;
mod suspicion;

use std::{
    net::{IpAddr, SocketAddr},
    time::Instant,
};

use rand::rngs::StdRng;

use crate::{
    broadcast::pick,
    wire::{
        message::{Message, NodeState, State},
        sync::hash,
    },
};
use members::{DEAD_RETENTION, Member};
pub use state::{Action, Swim};
use suspicion::Suspicion;

const GOSSIP_NODES: usize = 3;
impl Swim {
    /// Returns the number of nodes that have not left, including this one: the basis for timeouts and transmit limits.
    pub fn cluster_size(&self) -> usize {
        1 + self.members.present()
    }

    /// Iterates over the other nodes that are alive or suspect.
    pub fn up(&self) -> impl Iterator<Item = (&str, SocketAddr)> {
        let up = self.members.values().filter(|m| m.is_up());
        up.map(|m| (m.alive.node.as_str(), m.alive.addr))
    }

    pub fn is_up_at(&self, addr: SocketAddr) -> bool {
        self.members.at(addr).any(Member::is_up)
    }

    pub fn is_up_on(&self, host: IpAddr) -> bool {
        self.members.on_host(host).any(Member::is_up)
    }

    /// The digest of the nodes that are alive or suspect, including this one.
    pub fn digest(&self) -> u64 {
        let up = self
            .members
            .values()
            .filter(|m| m.is_up())
            .map(|m| &m.alive);
        up.chain([&self.local]).fold(0, |all, node| {
            all ^ hash(&node.node, node.incarnation.into())
        })
    }

    pub fn handle(&mut self, now: Instant, rng: &mut StdRng, from: SocketAddr, message: Message) {
        match message {
            Message::Ping(ping) => self.handle_ping(from, ping),
            Message::IndirectPing(ping) => self.handle_indirect_ping(now, from, ping),
            Message::Ack { seq } => self.handle_ack(seq),
            Message::Nack { seq } => self.handle_nack(seq),
            Message::Suspect(accusation) => self.handle_suspect(now, accusation, Some(from)),
            Message::Dead(accusation) => self.handle_dead(now, accusation, Some(from)),
            Message::Alive(alive) => self.handle_alive(now, rng, alive, Some(from)),
            Message::User(_) => {}
        }
    }

    pub fn handle_timeout(&mut self, now: Instant, rng: &mut StdRng) {
        self.expire_members(now);
        self.probe_timeout(now, rng);
        self.recheck_members(now);
    }

    pub fn poll_timeout(&self) -> Instant {
        let suspicions = self
            .members
            .unsettled()
            .filter_map(|m| m.suspicion.as_ref());
        let suspicions = suspicions.map(Suspicion::next_step);
        let rechecks = self.members.unsettled().filter_map(|m| m.recheck_at);
        suspicions
            .chain(rechecks)
            .fold(self.probe_deadline(), Instant::min)
    }

    /// Chooses a few nodes to gossip with. Dead nodes are included: they may be alive and have to learn what is said about
    /// them.
    pub fn gossip_targets(&self, rng: &mut StdRng) -> Vec<SocketAddr> {
        let others = self.members.values().filter(|m| m.state != State::Left);
        pick(rng, others.map(|m| m.alive.addr).collect(), GOSSIP_NODES)
    }

    /// Chooses a node for a push/pull, and tells whether a digest will do.
    pub fn random_alive(&self, rng: &mut StdRng) -> Option<(SocketAddr, bool)> {
        let alive = self.members.values().filter(|m| m.state == State::Alive);
        let alive = &pick(rng, alive.collect(), 1).pop()?.alive;
        Some((alive.addr, self.shares_digests(alive)))
    }

    /// Lists the state of all nodes, this one first, for a push/pull.
    pub fn states(&self, now: Instant) -> Vec<NodeState> {
        let state = if self.has_left() {
            State::Left
        } else {
            State::Alive
        };
        let local = NodeState {
            alive: self.local.clone(),
            state,
            nil_meta: false,
        };
        let mentioned = self.members.values().filter(|member| {
            member.is_up() || now.saturating_duration_since(member.since) <= DEAD_RETENTION
        });
        let others = mentioned.map(|member| NodeState {
            alive: member.alive.clone(),
            state: member.state,
            nil_meta: false,
        });
        std::iter::once(local).chain(others).collect()
    }
}
