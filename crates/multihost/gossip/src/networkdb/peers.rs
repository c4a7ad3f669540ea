//! The other nodes of the cluster: which of them are active, failed or gone.

use std::{collections::BTreeMap, net::SocketAddr, time::Instant};

use rand::rngs::StdRng;

use super::state::{NetworkDb, Peer, REAP_NODE, RETURN_GRACE};
use crate::{
    model::Event,
    wire::networkdb::{NodeEvent, Presence},
};

impl NetworkDb {
    /// Iterates over the active peers of a network.
    pub(super) fn attached(&self, network: &str) -> impl Iterator<Item = (&str, &Peer)> {
        let peers = self.peers.iter();
        peers
            .filter(move |(_, peer)| peer.is_active() && peer.is_attached(network))
            .map(|(name, peer)| (name.as_str(), peer))
    }

    /// Lists the networks that both this node and the peer have joined.
    pub fn common_networks(&self, name: &str) -> Vec<String> {
        let Some(peer) = self.peers.get(name) else {
            return Vec::new();
        };
        let joined = self.networks.iter().filter(|(_, n)| n.is_joined());
        joined
            .map(|(id, _)| id.clone())
            .filter(|id| peer.is_attached(id))
            .collect()
    }

    pub fn has_docker_at(&self, addrs: &[SocketAddr]) -> bool {
        addrs.iter().any(|addr| {
            let there = self.peers.values().filter(|peer| peer.addr == *addr);
            let last = there.max_by_key(|peer| (peer.up, peer.since));
            last.is_some_and(|peer| !peer.confirms)
        })
    }

    pub fn failed_peers(&self) -> impl Iterator<Item = SocketAddr> {
        self.failed.iter().filter_map(|name| self.addr_of(name))
    }

    pub(super) fn knows_digests(&self, name: &str) -> bool {
        self.peers.get(name).is_some_and(|peer| peer.digests)
    }

    /// Brings the indexes up to date after a peer has changed.
    fn index(&mut self, name: &str) {
        let peer = self.peers.get(name);
        let is_failed = peer.is_some_and(Peer::is_failed);
        let is_classic = peer.is_some_and(|peer| peer.is_active() && !peer.digests);
        for (index, belongs) in [
            (&mut self.failed, is_failed),
            (&mut self.classic, is_classic),
        ] {
            match belongs {
                true => index.insert(name.to_owned()),
                false => index.remove(name),
            };
        }
    }

    /// SWIM found the node alive, for the first time or again.
    pub fn peer_up(
        &mut self,
        now: Instant,
        rng: &mut StdRng,
        name: &str,
        addr: SocketAddr,
        confirms: bool,
        digests: bool,
    ) {
        tracing::info!(node = name, %addr, "node joined the gossip cluster");
        // SWIM reports a node that is replaced at its address, but forgets failed ones much sooner than we do.
        let is_replaced = |old: &&String| *old != name && self.addr_of(old) == Some(addr);
        let replaced: Vec<String> = self.failed.iter().filter(is_replaced).cloned().collect();
        for old in replaced {
            self.peer_left(now, &old);
        }
        self.events.push_back(Event::NodeJoin {
            name: name.to_owned(),
            addr: addr.ip(),
        });
        let Some(peer) = self.peers.get_mut(name) else {
            let peer = Peer {
                addr,
                confirms,
                digests,
                l_time: 0,
                up: true,
                left: false,
                since: now,
                first_seen: now,
                successor: None,
                attachments: BTreeMap::new(),
            };
            self.peers.insert(name.to_owned(), peer);
            return self.index(name);
        };
        let had_failed = peer.is_failed();
        peer.addr = addr;
        peer.confirms = confirms;
        peer.digests = digests;
        peer.up = true;
        peer.left = false;
        peer.since = now;
        self.index(name);
        if had_failed {
            self.hidden.insert(name.to_owned(), now + RETURN_GRACE);
            self.handle_return(now, rng, name);
        }
    }

    pub fn peer_failed(&mut self, now: Instant, name: &str) {
        // Others will take over its addresses, and their entries have to be later than its own: spread the time.
        if self.knows_digests(name) {
            for id in self.common_networks(name) {
                self.schedule_sync(now, &id);
            }
        }
        self.peer_down(now, name, false);
    }

    pub fn peer_left(&mut self, now: Instant, name: &str) {
        self.peer_down(now, name, true);
        self.forget_left(name);
    }

    fn peer_down(&mut self, now: Instant, name: &str, left: bool) {
        let was_visible = self.shows_entries_of(name);
        let Some(peer) = self.peers.get_mut(name) else {
            return;
        };
        let successor = peer.successor.take();
        let was_up = peer.up;
        peer.up = false;
        peer.left |= left;
        if was_up {
            peer.since = now;
            let addr = peer.addr.ip();
            if peer.left {
                tracing::info!(node = name, %addr, "node left the gossip cluster");
            } else {
                tracing::info!(node = name, %addr, "node failed: it no longer answers gossip");
            }
            self.events.push_back(Event::NodeLeave {
                name: name.to_owned(),
                addr,
            });
        }
        if was_visible {
            self.report_entries_of(name, false);
        }
        self.pending_syncs.remove(name);
        self.index(name);
        if let Some(successor) = successor {
            self.sync_with(successor);
        }
    }

    /// Removes the networks and entries of a node that left. Their deletion was reported when they became invisible.
    fn forget_left(&mut self, name: &str) {
        if let Some(peer) = self.peers.get_mut(name) {
            peer.attachments.clear();
        }
        self.hidden.remove(name);
        self.forget_entries_of(name, None);
    }

    /// Shows the entries of a node that returned, after it has sent a bulk sync or had the time to.
    pub(super) fn reveal_entries_of(&mut self, name: &str) {
        if self.hidden.remove(name).is_some() && self.shows_entries_of(name) {
            self.report_entries_of(name, true);
        }
    }

    pub(super) fn reveal_overdue(&mut self, now: Instant) {
        let overdue = self.hidden.iter().filter(|(_, at)| **at <= now);
        let names: Vec<String> = overdue.map(|(name, _)| name.clone()).collect();
        for name in names {
            self.reveal_entries_of(&name);
        }
    }

    /// Broadcasts that this node joins or leaves the cluster.
    pub fn announce(&mut self, presence: Presence) {
        let event = NodeEvent {
            r#type: presence.into(),
            l_time: self.network_clock.tick(),
            node_name: self.name.clone(),
        };
        self.broadcast_node_event(&event);
    }

    fn broadcast_node_event(&mut self, event: &NodeEvent) {
        self.node_broadcasts
            .push(Some(event.node_name.clone()), event.to_gossip_message());
    }

    pub(super) fn handle_node_event(&mut self, now: Instant, event: NodeEvent, relay: bool) {
        if !self.network_clock.witness(event.l_time) {
            self.rejected += 1;
            return;
        }
        let was_visible = self.shows_entries_of(&event.node_name);
        let Some(peer) = self.peers.get_mut(&event.node_name) else {
            return;
        };
        if peer.l_time >= event.l_time {
            return;
        }
        peer.l_time = event.l_time;

        let changed = match Presence::try_from(event.r#type) {
            Ok(Presence::Join) if peer.up && peer.left => {
                peer.left = false;
                true
            }
            Ok(Presence::Leave) if !peer.left => {
                peer.left = true;
                peer.since = now;
                if was_visible {
                    self.report_entries_of(&event.node_name, false);
                }
                self.forget_left(&event.node_name);
                true
            }
            _ => false,
        };
        self.index(&event.node_name);
        if changed && relay {
            self.broadcast_node_event(&event);
        }
    }

    pub(super) fn reap_peers(&mut self, now: Instant) {
        for peer in self.peers.values_mut() {
            peer.attachments
                .retain(|_, attachment| attachment.reap_at.is_none_or(|at| at > now));
        }
        self.peers
            .retain(|_, peer| peer.up || peer.since + REAP_NODE > now);
        self.failed.retain(|name| self.peers.contains_key(name));
    }
}
