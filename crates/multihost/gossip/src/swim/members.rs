//! The other nodes, kept so that the work for a datagram or a timer does not grow with their number.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, SocketAddr},
    time::{Duration, Instant},
};

use super::suspicion::Suspicion;
use crate::wire::message::{Alive, State};

/// How long a dead node still gets gossip and is mentioned in push/pulls, before it is forgotten.
pub const DEAD_RETENTION: Duration = Duration::from_secs(30);
/// How long the name of a node that left is kept at least. Meanwhile a late "alive" about it cannot replace the node that now has
/// its address.
const LEFT_RETENTION: Duration = Duration::from_secs(24 * 3600);

/// Another node.
#[derive(Debug)]
pub struct Member {
    /// The node's last `alive` message.
    pub alive: Alive,
    pub state: State,
    /// When `state` last changed.
    pub since: Instant,
    /// Set while `state` is suspect.
    pub suspicion: Option<Suspicion>,
    /// Set after a missed probe: when to ping the node again.
    pub recheck_at: Option<Instant>,
    /// Considered left because a node with another name appeared at its address.
    pub replaced: bool,
}

impl Member {
    pub fn is_up(&self) -> bool {
        matches!(self.state, State::Alive | State::Suspect)
    }
    pub fn checks_crc(&self) -> bool {
        self.alive.versions[1] >= 5
    }
}

/// Each member is in one of the three maps, by name.
#[derive(Debug, Default)]
pub struct Members {
    alive: BTreeMap<String, Member>,
    /// Those that may have a timer running, or have changed since [`Self::settle`].
    unsettled: BTreeMap<String, Member>,
    left: BTreeMap<String, Member>,
    by_address: BTreeSet<(IpAddr, String)>,
}

impl Members {
    pub fn get(&self, name: &str) -> Option<&Member> {
        [&self.alive, &self.unsettled, &self.left]
            .into_iter()
            .find_map(|map| map.get(name))
    }

    /// The member's name and address must stay.
    pub fn get_mut(&mut self, name: &str) -> Option<&mut Member> {
        let settled = self.alive.remove_entry(name);
        self.unsettled
            .extend(settled.or_else(|| self.left.remove_entry(name)));
        self.unsettled.get_mut(name)
    }

    pub fn insert(&mut self, member: Member) {
        let name = member.alive.node.clone();
        if let Some(former) = self.get_mut(&name).map(|former| former.alive.addr.ip()) {
            self.by_address.remove(&(former, name.clone()));
        }
        self.by_address
            .insert((member.alive.addr.ip(), name.clone()));
        self.unsettled.remove(&name);
        match member.state {
            State::Alive => self.alive.insert(name, member),
            _ => self.unsettled.insert(name, member),
        };
    }

    pub fn values(&self) -> impl Iterator<Item = &Member> {
        self.alive
            .values()
            .chain(self.unsettled())
            .chain(self.left.values())
    }

    /// All that are suspect or dead, or have missed a probe, are among these.
    pub fn unsettled(&self) -> impl Iterator<Item = &Member> {
        self.unsettled.values()
    }

    /// The number of those that have not left.
    pub fn present(&self) -> usize {
        self.alive.len() + self.unsettled().filter(|m| m.state != State::Left).count()
    }

    pub fn on_host(&self, ip: IpAddr) -> impl Iterator<Item = &Member> {
        let names = self.by_address.range((ip, String::new())..);
        names
            .take_while(move |(at, _)| *at == ip)
            .filter_map(|(_, name)| self.get(name))
    }

    pub fn at(&self, addr: SocketAddr) -> impl Iterator<Item = &Member> {
        self.on_host(addr.ip())
            .filter(move |member| member.alive.addr == addr)
    }

    /// Puts away the members that need no timer, and forgets those that have been dead or gone for long.
    pub fn settle(&mut self, now: Instant) {
        let age = |member: &Member| now.saturating_duration_since(member.since);
        let is_settled = |member: &Member| match member.state {
            State::Alive => member.recheck_at.is_none(),
            State::Suspect => false,
            State::Dead => age(member) > DEAD_RETENTION,
            State::Left => true,
        };
        let (mut forgotten, had_left) = (Vec::new(), self.left.len());
        for (name, member) in self
            .unsettled
            .extract_if(.., |_, member| is_settled(member))
        {
            match member.state {
                State::Alive => drop(self.alive.insert(name, member)),
                State::Left => drop(self.left.insert(name, member)),
                _ => forgotten.push((name, member)),
            }
        }
        if self.left.len() > had_left {
            forgotten.extend(
                self.left
                    .extract_if(.., |_, member| age(member) > LEFT_RETENTION),
            );
        }
        for (name, member) in forgotten {
            self.by_address.remove(&(member.alive.addr.ip(), name));
        }
    }
}
