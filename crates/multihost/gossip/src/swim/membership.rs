//! Membership messages from other nodes (alive, suspect, dead, push/pull), and how they change this node's view.

use std::{net::SocketAddr, time::Instant};

use rand::rngs::StdRng;

use super::{
    members::{DEAD_RETENTION, Member},
    state::{Action, PONTOON_META, Swim},
    suspicion::Suspicion,
};
use crate::{
    broadcast::pick,
    wire::{
        kind,
        message::{Accusation, Alive, NodeState, State},
    },
};

/// How many dead members to ping after one push/pull that calls them alive. Gossip reaches the others.
const MAX_CHALLENGED: usize = 64;

/// Whether an "alive" message about a member overrides what this node knows.
fn supersedes(known: &Member, alive: &Alive, now: Instant, from: Option<SocketAddr>) -> bool {
    if known.replaced {
        // Two names claim one address. Believe the node that sends from that address; messages from others may be outdated.
        let recent = now.saturating_duration_since(known.since) <= DEAD_RETENTION;
        if from == Some(alive.addr) || recent {
            return from == Some(alive.addr);
        }
    }
    if known.alive.addr != alive.addr && known.state != State::Left {
        tracing::debug!(node = alive.node, addr = %alive.addr, "ignoring an alive message: the name is already used at another address");
        return false;
    }
    alive.incarnation > known.alive.incarnation
}

impl Swim {
    /// `from` is the sender if the message came in a datagram.
    pub(super) fn handle_alive(
        &mut self,
        now: Instant,
        rng: &mut StdRng,
        mut alive: Alive,
        from: Option<SocketAddr>,
    ) {
        let [min, max, ..] = alive.versions;
        if min == 0 || max == 0 || min > max || alive.node.is_empty() {
            tracing::debug!(
                node = alive.node,
                "ignoring an alive message without a name or with invalid protocol versions"
            );
            return;
        }
        if alive.addr.port() == 0 {
            alive.addr.set_port(self.local.addr.port());
        }
        if alive.node == self.local.node {
            self.handle_alive_about_self(alive);
            return;
        }
        if alive.addr == self.local.addr {
            self.remember_replaced_node(now, alive);
            return;
        }
        let (was_up, was_suspect, missed_our_probe) = match self.members.get(&alive.node) {
            Some(known) if !supersedes(known, &alive, now, from) => return,
            Some(known) => (
                known.is_up(),
                known.state == State::Suspect,
                known.recheck_at.is_some(),
            ),
            None => {
                self.prober.add(rng, &alive.node);
                (false, false, false)
            }
        };
        self.queue.push(Some(alive.node.clone()), alive.encode());
        let (name, addr, is_pontoon) = (alive.node.clone(), alive.addr, alive.meta == PONTOON_META);
        let digests = self.shares_digests(&alive);
        let member = Member {
            alive,
            state: State::Alive,
            since: now,
            suspicion: None,
            recheck_at: None,
            replaced: false,
        };
        self.members.insert(member);
        if !was_up {
            self.replace_previous_node(now, &name, addr);
            self.actions.push_back(Action::Up {
                name,
                addr,
                is_pontoon,
                digests,
            });
        } else if was_suspect {
            self.actions.push_back(Action::Recovered {
                name,
                missed_our_probe,
            });
        }
    }

    /// Another node believes that a node with another name has this node's address. Records that one as left, so that
    /// push/pulls correct the mistake.
    fn remember_replaced_node(&mut self, now: Instant, alive: Alive) {
        if self.members.get(&alive.node).is_some() {
            return;
        }
        self.members.insert(Member {
            alive,
            state: State::Left,
            since: now,
            suspicion: None,
            recheck_at: None,
            replaced: true,
        });
    }

    /// A node has a new name after every start, so a node that had the same address before is gone. If both names were
    /// learned at the same instant, it is unknown which one is older, and the failure detector decides.
    fn replace_previous_node(&mut self, now: Instant, name: &str, addr: SocketAddr) {
        let at = self
            .members
            .at(addr)
            .filter(|m| m.state != State::Left && m.since != now);
        let previous: Vec<String> = at.map(|m| m.alive.node.clone()).collect();
        for old in previous.into_iter().filter(|old| old != name) {
            if let Some(member) = self.members.get_mut(&old) {
                member.replaced = true;
                member.state = State::Left;
                member.since = now;
                member.suspicion = None;
                member.recheck_at = None;
                self.actions.push_back(Action::Left { name: old });
            }
        }
    }

    fn handle_alive_about_self(&mut self, alive: Alive) {
        let conflict = alive.addr != self.local.addr;
        if self.has_left
            || conflict
            || alive.incarnation < self.local.incarnation
            || alive == self.local
        {
            return;
        }
        self.refute(alive.incarnation, None);
    }

    pub(super) fn handle_suspect(
        &mut self,
        now: Instant,
        accusation: Accusation,
        from: Option<SocketAddr>,
    ) {
        if accusation.node == self.local.node {
            self.handle_accusation_of_self(&accusation, from);
            return;
        }
        let nodes = self.cluster_size();
        let Some(member) = self.members.get_mut(&accusation.node) else {
            return;
        };
        if accusation.incarnation < member.alive.incarnation {
            return;
        }
        if let Some(suspicion) = &mut member.suspicion {
            if suspicion.confirm(&accusation.from) {
                self.queue.push(
                    Some(accusation.node.clone()),
                    accusation.encode(kind::SUSPECT),
                );
            }
            return;
        }
        if member.state != State::Alive {
            return;
        }
        tracing::debug!(
            node = accusation.node,
            from = accusation.from,
            "node is suspected to have failed"
        );
        self.queue.push(
            Some(accusation.node.clone()),
            accusation.encode(kind::SUSPECT),
        );
        member.alive.incarnation = accusation.incarnation;
        member.state = State::Suspect;
        member.since = now;
        member.suspicion = Some(Suspicion::new(now, nodes, accusation.from));
        self.check_for_frozen_agent(&accusation.node);
    }

    pub(super) fn handle_dead(
        &mut self,
        now: Instant,
        accusation: Accusation,
        from: Option<SocketAddr>,
    ) {
        if accusation.node == self.local.node {
            self.handle_accusation_of_self(&accusation, from);
            return;
        }
        let Some(member) = self.members.get_mut(&accusation.node) else {
            return;
        };
        let left = accusation.from == accusation.node;
        let is_new = member.is_up() || (member.state == State::Dead && left);
        if accusation.incarnation < member.alive.incarnation || !is_new {
            return;
        }
        self.queue
            .push(Some(accusation.node.clone()), accusation.encode(kind::DEAD));
        member.alive.incarnation = accusation.incarnation;
        member.suspicion = None;
        member.recheck_at = None;
        member.since = now;
        let name = accusation.node;
        if left {
            member.state = State::Left;
            self.actions.push_back(Action::Left { name });
        } else {
            member.state = State::Dead;
            self.actions.push_back(Action::Failed { name });
        }
    }

    /// A node calls this one suspect or dead. Refutes it, also to the sender directly.
    fn handle_accusation_of_self(&mut self, accusation: &Accusation, from: Option<SocketAddr>) {
        if self.has_left {
            return;
        }
        if accusation.incarnation >= self.local.incarnation {
            self.refute(accusation.incarnation, from);
        } else if let Some(to) = from {
            self.send(to, vec![self.local.encode()]);
        }
    }

    /// Announces that this node is alive, with an incarnation newer than the accused one. Tells `accuser` directly, too.
    fn refute(&mut self, accused_incarnation: u32, accuser: Option<SocketAddr>) {
        self.local.incarnation = self
            .local
            .incarnation
            .max(accused_incarnation)
            .saturating_add(1);
        self.worsen_health(1);
        self.queue
            .push(Some(self.local.node.clone()), self.local.encode());
        if let Some(to) = accuser {
            self.send(to, vec![self.local.encode()]);
        }
    }

    /// Merges the node list of a push/pull. As in memberlist, nodes that the peer considers dead become only suspects here.
    /// If the peer considers a node alive that is dead here with the same incarnation, that node is pinged.
    pub fn merge(
        &mut self,
        now: Instant,
        rng: &mut StdRng,
        nodes: Vec<NodeState>,
        remote: Option<SocketAddr>,
    ) {
        let mut disputed = Vec::new();
        for NodeState { alive, state, .. } in nodes {
            let accusation = |from: &str| Accusation {
                incarnation: alive.incarnation,
                node: alive.node.clone(),
                from: from.to_owned(),
            };
            match state {
                State::Alive => {
                    if self.members.get(&alive.node).is_some_and(|known| {
                        known.state == State::Dead
                            && known.alive.incarnation == alive.incarnation
                            && known.alive.addr == alive.addr
                    }) {
                        disputed.push(alive.node.clone());
                    }
                    self.handle_alive(now, rng, alive, None);
                }
                State::Left => self.handle_dead(now, accusation(&alive.node), remote),
                State::Dead | State::Suspect => {
                    let accusation = accusation(&self.local.node);
                    self.handle_suspect(now, accusation, remote);
                }
            }
        }
        for name in pick(rng, disputed, MAX_CHALLENGED) {
            self.challenge(&name);
        }
    }

    /// Whether all nodes, known here or listed by the peer, have a protocol version in common (memberlist's
    /// `verifyProtocol`).
    pub fn compatible(&self, nodes: &[NodeState]) -> bool {
        let local = NodeState {
            alive: self.local.clone(),
            state: State::Alive,
            nil_meta: false,
        };
        let known = self.members.values().map(|m| (&m.alive.versions, m.state));
        let all: Vec<_> = std::iter::once(&local)
            .chain(nodes)
            .map(|node| (&node.alive.versions, node.state))
            .chain(known)
            .collect();
        let alive = || {
            all.iter()
                .filter(|(v, state)| *state == State::Alive && v[1] > 0)
        };
        [0, 3].into_iter().all(|i| {
            let min = alive().map(|(v, _)| v[i]).max().unwrap_or(0);
            let max = alive().map(|(v, _)| v[i + 1]).min().unwrap_or(u8::MAX);
            all.iter().all(|(v, _)| (min..=max).contains(&v[i + 2]))
        })
    }

    /// Announces that this node leaves. From now on it neither refutes nor probes.
    pub fn leave(&mut self) {
        self.has_left = true;
        let name = self.local.node.clone();
        let accusation = Accusation {
            incarnation: self.local.incarnation,
            node: name.clone(),
            from: name,
        };
        self.queue
            .push(Some(accusation.node.clone()), accusation.encode(kind::DEAD));
    }

    /// Declares suspects dead whose time is up, and forgets nodes that have been dead or gone for long.
    pub(super) fn expire_members(&mut self, now: Instant) {
        let due = |m: &&Member| m.suspicion.as_ref().is_some_and(|s| s.next_step() <= now);
        let overdue: Vec<Accusation> = self
            .members
            .unsettled()
            .filter(due)
            .map(|m| self.accuse(m))
            .collect();
        for accusation in overdue {
            let suspicion = self
                .members
                .get_mut(&accusation.node)
                .and_then(|m| m.suspicion.as_mut());
            if suspicion.is_some_and(|suspicion| suspicion.make_last_call(now)) {
                self.challenge(&accusation.node);
                self.check_for_frozen_agent(&accusation.node);
                continue;
            }
            tracing::debug!(
                node = accusation.node,
                "node is dead: it did not refute the suspicion"
            );
            self.handle_dead(now, accusation, None);
        }
        self.members.settle(now);
    }
}
