//! Pushes: an owner sends its changes straight to each peer that knows digests, until the peer confirms them.
//!
//! Each such peer gets a change once. Docker's gossip delivers it dozens of times, and a node can pass on only some hundred
//! changes in a second.

use std::time::Instant;

use prost::Message as _;

use super::{
    bulk_sync::RELAY_WITHOUT_SYNC_AFTER,
    gossip::MAX_PAYLOAD,
    state::{Datagram, NetworkDb, Peer, StreamRequest},
};
use crate::wire::{
    networkdb::TableEvent,
    sync::{Push, Receipt},
};

impl NetworkDb {
    /// Sends the pushes that are due.
    pub(super) fn push(&mut self, now: Instant) {
        for (id, network) in self.networks.iter_mut().filter(|(_, n)| n.is_joined()) {
            let (outbox, own) = (&mut network.outbox, network.entries.of(&self.name));
            if outbox.poll_timeout(own).is_none_or(|at| at > now) {
                continue;
            }
            if outbox.announcement_due(own).is_some_and(|at| at <= now) {
                let peers = self.peers.iter();
                let peers = peers.filter(|(_, peer)| peer.digests && peer.is_attached(id));
                outbox.announce(now, own, peers.map(|(name, _)| name.as_str()));
            }
            let header = Push {
                node_name: self.name.clone(),
                network_id: id.clone(),
                joined: network.l_time,
                ..Push::default()
            };
            let is_active = |name: &str| self.peers.get(name).is_some_and(Peer::is_active);
            for (push, peers) in outbox.poll(now, own, &header, is_active) {
                let to = peers
                    .iter()
                    .filter_map(|name| Some(self.peers.get(&**name)?.addr));
                let payload = push.to_gossip_message();
                if payload.len() <= MAX_PAYLOAD {
                    self.datagrams.push_back(Datagram {
                        to: to.collect(),
                        payload,
                    });
                } else {
                    let request = |to| StreamRequest::UserMessage {
                        to,
                        payload: payload.clone(),
                    };
                    self.stream_requests.extend(to.map(request));
                }
            }
        }
    }

    /// Makes sure that a peer has all entries of this node, in one network or in all that both have joined.
    pub(super) fn check_peer(&mut self, now: Instant, name: &str, only: Option<&str>) {
        let Some(peer) = self.peers.get(name).filter(|peer| peer.digests) else {
            return;
        };
        for (id, network) in &mut self.networks {
            if network.is_joined() && peer.is_attached(id) && only.is_none_or(|only| only == id) {
                network.outbox.check(now, name);
            }
        }
    }

    /// Without a receipt, the sender tries again.
    pub(super) fn handle_push(&mut self, now: Instant, push: Push) {
        let Push {
            node_name: owner,
            network_id: id,
            ..
        } = &push;
        if let Some(event) = self.attach(now, owner, id, push.joined) {
            self.broadcast_network_event(&event);
        }
        let Some(to) = self
            .peers
            .get(owner)
            .filter(|p| p.is_attached(id))
            .map(|p| p.addr)
        else {
            return self.schedule_sync(now, id);
        };
        for event in &push.events {
            match TableEvent::decode(event.as_slice()) {
                Ok(event) if (&event.node_name, &event.network_id) == (owner, id) => {
                    self.handle_table_event(now, event, false);
                }
                _ => self.rejected += 1,
            }
        }
        let Some(network) = self.networks.get_mut(id).filter(|n| n.is_joined()) else {
            return;
        };
        if network.outbox.is_stalled(owner) {
            network.outbox.hurry(now, owner);
        }
        let share = network.entries.of(owner);
        let equal = push.digest.map(|digest| digest == share.digest());
        // A node that was alone when it joined counts as in sync.
        let is_joining = !network.in_sync || now < network.joined_at + RELAY_WITHOUT_SYNC_AFTER;
        let is_pulling = (network.pulls.values()).any(|pull| is_joining || pull.has_begun());
        match equal {
            Some(true) if self.table_clock.witness(push.upto) => {
                network.entries.set_newest(owner, push.upto);
            }
            // A newer push has overtaken the check, or all owners would send what a pull brings.
            Some(false) if share.newest() > push.upto || is_pulling => return,
            _ => {}
        }
        let receipt = Receipt {
            node_name: self.name.clone(),
            network_id: push.network_id,
            after: push.after,
            upto: push.upto,
            equal,
        };
        self.send(to, receipt.to_gossip_message());
    }
}
