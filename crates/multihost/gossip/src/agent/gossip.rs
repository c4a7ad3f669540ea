//! Gossip to the whole cluster: SWIM's messages, and NetworkDB's node and network events.

use std::{net::SocketAddr, time::Instant};

use bytes::{BufMut, Bytes, BytesMut};
use rand::RngExt;

use super::{Agent, transmit::Transmit};
use crate::{
    broadcast::Round,
    wire::{
        compound, crypto, kind,
        packet::{self, UDP_BUFFER_SIZE},
    },
};

impl Agent {
    /// Returns when the next round of gossip is due, if there is anything to send.
    pub(super) fn gossip_at(&self) -> Option<Instant> {
        if self.swim.queue.is_empty() && !self.db.has_cluster_gossip() {
            return None;
        }
        let unsent = self.swim.queue.has_unsent() || self.db.has_unsent_cluster_gossip();
        // A node that leaves sends all its messages at the fast pace.
        Some(self.schedule.due(unsent || self.swim.has_left()))
    }

    pub(super) fn gossip(&mut self, now: Instant) {
        let targets = self.swim.gossip_targets(&mut self.rng);
        if targets.is_empty() {
            self.schedule.postpone(now);
            return;
        }
        let mut round = self.schedule.start_round(now);
        if self.swim.has_left() {
            round = Round::All;
        }
        // New messages go to all targets. In a full round each target gets other messages, as in memberlist.
        let mut messages = Vec::new();
        for to in targets {
            if round == Round::All || messages.is_empty() {
                messages = self.broadcasts(round, 0);
            }
            if messages.is_empty() {
                return;
            }
            let crc = self.swim.checks_crc(to);
            self.send(to, &messages, crc);
        }
    }

    /// Takes queued messages to fill up a datagram of which `used` bytes are taken.
    pub(super) fn broadcasts(&mut self, round: Round, used: usize) -> Vec<Bytes> {
        let overhead = if self.keys.is_empty() {
            0
        } else {
            crypto::OVERHEAD
        };
        let mut limit = UDP_BUFFER_SIZE.saturating_sub(used + compound::HEADER + overhead);
        let nodes = self.swim.cluster_size();
        let mut out = self
            .swim
            .queue
            .take(round, compound::PART_HEADER, &mut limit, nodes);
        for message in self
            .db
            .cluster_gossip(round, compound::PART_HEADER + 1, &mut limit, nodes)
        {
            let mut user = BytesMut::with_capacity(message.len() + 1);
            user.put_u8(kind::USER);
            user.put(message);
            out.push(user.freeze());
        }
        out
    }

    /// Sends a NetworkDB message in a datagram of its own, which is encoded once for all receivers.
    pub(super) fn send_user(&mut self, to: &[SocketAddr], payload: &[u8]) {
        let message = [&[kind::USER], payload].concat();
        let crc = to.iter().all(|to| self.swim.checks_crc(*to));
        let Some((first, others)) = to.split_first() else {
            return;
        };
        self.send(*first, &[message], crc);
        if let Some(Transmit::Datagram { bytes, .. }) = self.transmits.back() {
            let bytes = bytes.clone();
            self.transmits
                .extend(others.iter().map(|to| Transmit::Datagram {
                    to: *to,
                    bytes: bytes.clone(),
                }));
        }
    }

    pub(super) fn send<T: AsRef<[u8]>>(&mut self, to: SocketAddr, messages: &[T], crc: bool) {
        let nonce = self.rng.random();
        match packet::encode(messages, crc, &self.keys, nonce) {
            Ok(bytes) => self.transmits.push_back(Transmit::Datagram { to, bytes }),
            Err(error) => tracing::error!(%to, %error, "failed to encode a gossip datagram"),
        }
    }
}
