//! Anti-entropy between nodes that know digests. It takes the place of bulk syncs.
//!
//! ```text
//!   Digest ◄──► Digest     two datagrams. Nothing follows if they are equal; otherwise each node pulls from the other:
//!   Pull   ──► Piece       a digest and the newest Lamport time for each owner
//!   Pull   ──► Piece …     of the owners that differ, the newer entries; if that is not enough, all of them
//! ```
//!
//! Each request has a stream of its own, and the next one waits until the user has taken the events of the last.

use std::{collections::VecDeque, time::Instant};

use super::{
    bulk_sync::RETRY,
    pull_progress::{Owner, Pull},
    state::{NetworkDb, StreamRequest},
    table::Share,
};
use crate::wire::{
    networkdb::compound,
    sync::{self, Digest, Piece, Summary, Wanted, hash},
};

/// A piece ends with the entry that makes it longer than this.
const PIECE: usize = 192 << 10;
const OWNERS_AT_ONCE: usize = 64;
/// Pulls of one network at a time, so that a peer that stops answering holds up nothing.
const MAX_PULLS: usize = 3;

impl NetworkDb {
    /// The active nodes of a network, with the Lamport times at which they joined it and their entries.
    fn owners(&self, id: &str) -> Option<impl Iterator<Item = (&str, u64, &Share)>> {
        let (id, network) = self
            .networks
            .get_key_value(id)
            .filter(|(_, n)| n.is_joined())?;
        let others = self.attached(id);
        let others =
            others.filter_map(|(name, peer)| Some((name, peer.attachments.get(id)?.l_time)));
        let all = others.chain([(self.name.as_str(), network.l_time)]);
        Some(all.map(|(name, joined)| (name, joined, network.entries.of(name))))
    }

    fn digest(&self, id: &str) -> Option<u64> {
        let hashes = self
            .owners(id)?
            .map(|(name, _, share)| hash(name, share.digest()));
        Some(hashes.fold(0, |all, one| all ^ one))
    }

    /// Has a peer compare a network with this node.
    pub(super) fn send_digest(&mut self, peer: &str, id: &str, is_reply: bool) {
        if let (Some(to), Some(digest)) = (self.addr_of(peer), self.digest(id)) {
            let (node_name, network_id) = (self.name.clone(), id.to_owned());
            let digest = Digest {
                node_name,
                network_id,
                digest,
                is_reply,
                l_time: self.table_clock.tick(),
            };
            self.send(to, digest.to_gossip_message());
        }
    }

    pub(super) fn handle_digest(&mut self, theirs: &Digest) {
        let (peer, id) = (&theirs.node_name, &theirs.network_id);
        if !self.table_clock.witness(theirs.l_time) {
            self.rejected += 1;
            return;
        }
        if id.is_empty() {
            return self.stream_requests.extend(self.addr_of(peer).map(|to| {
                StreamRequest::PushPullUnless {
                    to,
                    digest: theirs.digest,
                }
            }));
        }
        if !theirs.is_reply {
            self.send_digest(peer, id, true);
        } else if let Some(network) = self.networks.get_mut(id) {
            network.unanswered_digest = None;
        }
        match self.digest(id) {
            Some(ours) if ours != theirs.digest => self.start_pull(peer, id),
            // Pushes may have brought everything, so that no pull ever runs. The user has yet to
            // hear of hidden entries.
            Some(_) if self.hidden.is_empty() => self.report_synced(id),
            _ => {}
        }
    }

    /// Pulls from peers that have not answered a digest: a firewall may drop datagrams.
    pub(super) fn digest_timeout(&mut self, now: Instant) {
        let overdue = self.networks.iter_mut().filter_map(|(id, network)| {
            let (_, peer) = network.unanswered_digest.take_if(|(at, _)| *at <= now)?;
            Some((peer, id.clone()))
        });
        for (peer, id) in overdue.collect::<Vec<_>>() {
            self.start_pull(&peer, &id);
        }
    }

    pub(super) fn start_pull(&mut self, peer: &str, id: &str) {
        if let Some(network) = self.networks.get_mut(id).filter(|n| n.is_joined())
            && self.peers.contains_key(peer)
            && network.pulls.len() < MAX_PULLS
            && !network.pulls.contains_key(peer)
        {
            network.pulls.insert(peer.to_owned(), Pull::default());
            self.waiting_pulls
                .push_back((peer.to_owned(), id.to_owned()));
        }
    }

    /// Encodes the next request of a pull once its stream is open.
    pub fn pull_message(&self, peer: &str, id: &str) -> Option<Vec<u8>> {
        let mut request = sync::Pull {
            network_id: id.to_owned(),
            ..sync::Pull::default()
        };
        match &self.networks.get(id)?.pulls.get(peer)?.owners {
            None => request.digest = self.digest(id)?,
            Some(owners) => {
                let wanted = owners.iter().take(OWNERS_AT_ONCE).map_while(|owner| {
                    Some(Wanted {
                        owner: owner.theirs.owner.clone(),
                        after: owner.after?,
                    })
                });
                request.wanted = wanted.collect();
            }
        }
        Some(request.to_gossip_message())
    }

    /// Returns `None` if this node is not in the network.
    pub fn answer_pull(&self, now: Instant, request: &sync::Pull) -> Option<Piece> {
        let id = &request.network_id;
        let entries = &self.networks.get(id).filter(|n| n.is_joined())?.entries;
        let mut piece = Piece::default();
        if request.wanted.is_empty() && self.digest(id)? != request.digest {
            let summary = |(name, joined, share): (&str, u64, &Share)| Summary {
                owner: name.to_owned(),
                joined,
                digest: share.digest(),
                newest: share.newest(),
            };
            piece.summaries = self.owners(id)?.map(summary).collect();
        }
        let (mut events, mut length) = (Vec::new(), 0);
        'full: for Wanted { owner, after } in &request.wanted {
            piece.reached = *after;
            for entry in entries.of(owner).after(*after) {
                if length > PIECE && entry.l_time > piece.reached {
                    break 'full;
                }
                let event = entry.event(now, id).to_gossip_message();
                (length, piece.reached) = (length + event.len(), entry.l_time);
                events.push(event);
            }
            piece.complete += 1;
        }
        piece.payload = compound(&events);
        Some(piece)
    }

    pub fn handle_piece(&mut self, now: Instant, peer: &str, id: &str, piece: Piece) {
        let pull = self
            .networks
            .get_mut(id)
            .and_then(|n| n.pulls.get_mut(peer));
        let Some(owners) = pull.map(|pull| pull.owners.take()) else {
            return;
        };
        let mut owners = match owners {
            None => self.differing_owners(now, peer, id, piece.summaries),
            Some(mut owners) => {
                let asked = owners.front().and_then(|owner| owner.after);
                if piece.complete == 0 && Some(piece.reached) <= asked {
                    self.rejected += 1;
                    return self.handle_pull_failed(now, peer, id);
                }
                self.handle_synced(now, &piece.payload);
                let complete = owners.len().min(piece.complete as usize);
                owners
                    .iter_mut()
                    .take(complete)
                    .for_each(|owner| owner.after = None);
                if let Some(next) = owners
                    .get_mut(complete)
                    .filter(|_| complete < OWNERS_AT_ONCE)
                {
                    next.after = next.after.map(|after| after.max(piece.reached));
                }
                owners
            }
        };
        let Some(network) = self.networks.get_mut(id) else {
            return;
        };
        let mut next = 0;
        while let Some(owner) = owners.get_mut(next).filter(|_| next < OWNERS_AT_ONCE) {
            let name = &owner.theirs.owner;
            let (ours, is_own) = (network.entries.of(name), *name == self.name);
            match owner.plan(ours, is_own) {
                true => next += 1,
                false => drop(owners.remove(next)),
            }
        }
        if owners.is_empty() {
            network.pulls.remove(peer);
            if self.networks.values().all(|n| !n.pulls.contains_key(peer)) {
                self.reveal_entries_of(peer);
            }
            self.handle_sync_reply(peer, &[id.to_owned()]);
        } else {
            network.pulls.insert(
                peer.to_owned(),
                Pull {
                    owners: Some(owners),
                },
            );
            self.waiting_pulls
                .push_back((peer.to_owned(), id.to_owned()));
        }
    }

    /// Learns which nodes are in the network. Returns those whose entries this node would accept, in an order of the peer's own, so
    /// that pulls from several peers bring different entries.
    fn differing_owners(
        &mut self,
        now: Instant,
        peer: &str,
        id: &str,
        mut summaries: Vec<Summary>,
    ) -> VecDeque<Owner> {
        summaries.retain(|theirs| {
            self.attach(now, &theirs.owner, id, theirs.joined);
            let owner = self.peers.get(&theirs.owner);
            theirs.owner == self.name || owner.is_some_and(|owner| owner.is_attached(id))
        });
        let order = hash(peer, 0);
        summaries.sort_by_cached_key(|theirs| hash(&theirs.owner, order));
        let owner = |theirs| Owner {
            theirs,
            after: None,
            asked_newer: false,
            asked_all: false,
        };
        summaries.into_iter().map(owner).collect()
    }

    /// A peer was unreachable or did not answer: pull from another one.
    pub fn handle_pull_failed(&mut self, now: Instant, peer: &str, id: &str) {
        if let Some(network) = self.networks.get_mut(id)
            && network.pulls.remove(peer).is_some()
        {
            let pause = if network.in_sync { RETRY } else { RETRY / 10 };
            network.scheduled_syncs.insert(now + pause);
        }
    }
}
