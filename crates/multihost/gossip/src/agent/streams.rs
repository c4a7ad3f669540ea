//! Streams. Each carries one request and at most one reply. The request is encoded only when the stream is open, so that it
//! holds the current state.

use std::{
    net::SocketAddr,
    time::{Duration, Instant},
};

use rand::RngExt;

use super::{
    Agent,
    transmit::{Exchange, Outgoing, StreamId, Transmit},
};
use crate::wire::{
    self,
    message::encode_ack,
    networkdb::{Envelope, Presence, open},
    stream::{self, Frame, PushPull, encode_err, encode_user},
};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

impl Agent {
    pub(super) fn connect(&mut self, to: SocketAddr, exchange: Exchange) {
        // Pings and joins are repeated anyway. The others are not, so they get more time.
        let patient = matches!(exchange, Exchange::BulkSync { .. } | Exchange::User { .. });
        let timeout = if patient {
            5 * CONNECT_TIMEOUT
        } else {
            CONNECT_TIMEOUT
        };
        self.connect_within(to, exchange, timeout * self.swim.slowdown());
    }

    pub(super) fn connect_within(&mut self, to: SocketAddr, exchange: Exchange, timeout: Duration) {
        self.last_stream += 1;
        let stream = StreamId(self.last_stream);
        self.streams.insert(stream, (to, exchange));
        self.transmits.push_back(Transmit::Connect {
            stream,
            to,
            timeout,
        });
    }

    /// Counts the joins, or the other push/pulls, to an address that are in progress.
    pub(super) fn push_pulls_in_progress(&self, to: SocketAddr, joins: bool) -> usize {
        let counts =
            |exchange: &Exchange| matches!(exchange, Exchange::PushPull { join } if *join == joins);
        self.streams
            .values()
            .filter(|(at, exchange)| *at == to && counts(exchange))
            .count()
    }

    /// Returns the length of the frame at the start of `bytes`, or `None` if more bytes are needed to know it. On an error,
    /// close the stream.
    pub fn frame_len(&mut self, bytes: &[u8]) -> Result<Option<usize>, wire::Error> {
        let len = stream::frame_len(bytes, &self.keys);
        self.rejected_streams += u64::from(len.is_err());
        len
    }

    /// An outgoing stream is open. Returns what to write, or `None` if the stream is no longer needed.
    pub fn handle_connected(&mut self, now: Instant, id: StreamId) -> Option<Outgoing> {
        let (to, exchange) = self.streams.get(&id)?;
        let (message, expects_reply) = match exchange {
            Exchange::PushPull { join } => (self.local_state(now, *join), true),
            Exchange::Ping { message, .. } => {
                self.swim.handle_stream_open(*to);
                (message.clone(), true)
            }
            Exchange::BulkSync {
                peer,
                networks,
                unsolicited,
            } => {
                let (peer, networks) = (peer.clone(), networks.clone());
                let sync = self
                    .db
                    .bulk_sync_message(now, &peer, networks, *unsolicited);
                (encode_user(&sync), false)
            }
            Exchange::Pull { peer, network } => match self.db.pull_message(peer, network) {
                Some(request) => (encode_user(&request), true),
                None => {
                    self.streams.remove(&id);
                    return None;
                }
            },
            Exchange::User { payload } => (encode_user(payload), false),
        };
        match self.seal(&message) {
            Ok(bytes) => Some(Outgoing {
                bytes,
                expects_reply,
            }),
            Err(error) => {
                tracing::warn!(%error, "failed to encode a message for a gossip stream");
                self.handle_stream_failed(now, id);
                None
            }
        }
    }

    /// The request was written to an outgoing stream that expects no reply.
    pub fn handle_stream_done(&mut self, id: StreamId) {
        self.streams.remove(&id);
    }

    /// An outgoing stream could not be opened, was interrupted, or timed out.
    pub fn handle_stream_failed(&mut self, now: Instant, id: StreamId) {
        let Some((to, exchange)) = self.streams.remove(&id) else {
            return;
        };
        tracing::debug!(%to, ?id, "gossip stream failed");
        match exchange {
            Exchange::BulkSync {
                peer,
                unsolicited: true,
                ..
            } => self.db.handle_sync_failed(now, &peer),
            Exchange::Pull { peer, network } => self.db.handle_pull_failed(now, &peer, &network),
            _ => {}
        }
    }

    /// Handles the reply on an outgoing stream.
    pub fn handle_reply(&mut self, now: Instant, id: StreamId, frame: &[u8]) {
        let Some((to, exchange)) = self.streams.remove(&id) else {
            return;
        };
        match (exchange, stream::open(frame, &self.keys)) {
            (Exchange::PushPull { join }, Ok(Frame::PushPull(state))) => {
                let peer = self.merge(now, state);
                if join && let Some(peer) = peer {
                    self.db.announce(Presence::Join);
                    self.db.sync_with(peer);
                }
            }
            (Exchange::Pull { peer, network }, reply) => {
                let reply = match reply {
                    Ok(Frame::User(payload)) => open(&payload).ok(),
                    _ => None,
                };
                match reply {
                    Some(Envelope::Piece(piece)) => {
                        self.db.handle_piece(now, &peer, &network, piece)
                    }
                    _ => self.db.handle_pull_failed(now, &peer, &network),
                }
            }
            (Exchange::Ping { seq, .. }, Ok(Frame::Ack { seq: acked })) if seq == acked => {
                self.swim.handle_stream_ack(seq);
            }
            (_, Ok(Frame::Err(text))) => {
                tracing::debug!(%to, text, "peer refused a gossip request")
            }
            (_, Ok(_)) => self.rejected_streams += 1,
            (_, Err(error)) => {
                tracing::debug!(%to, %error, "rejecting a reply on a gossip stream");
                self.rejected_streams += 1;
            }
        }
        self.process_actions(now);
    }

    /// Handles the request on an incoming stream. Returns the reply to send before closing it, if any.
    pub fn handle_stream(
        &mut self,
        now: Instant,
        from: SocketAddr,
        frame: &[u8],
    ) -> Option<Vec<u8>> {
        let reply = match stream::open(frame, &self.keys) {
            Ok(Frame::Ping(ping)) if ping.node.is_empty() || ping.node == self.swim.name() => {
                Some(encode_ack(ping.seq))
            }
            Ok(Frame::PushPull(state)) => {
                let join = state.join;
                // Merge first, so that the answer includes our refutation if the peer believes that we are dead.
                self.merge(now, state);
                Some(self.local_state(now, join))
            }
            Ok(Frame::User(payload)) => match open(&payload) {
                Ok(Envelope::Pull(request)) => Some(match self.db.answer_pull(now, &request) {
                    Some(piece) => encode_user(&piece.to_gossip_message()),
                    None => encode_err("not in that network"),
                }),
                _ => {
                    self.db.handle(now, &payload);
                    None
                }
            },
            Ok(Frame::Ping(_)) => None,
            Ok(Frame::Ack { .. } | Frame::Err(_)) => {
                self.rejected_streams += 1;
                None
            }
            Err(error) => {
                tracing::debug!(%from, %error, "rejecting a gossip stream");
                self.rejected_streams += 1;
                None
            }
        };
        self.process_actions(now);
        self.seal(&reply?)
            .inspect_err(
                |error| tracing::warn!(%error, "failed to encode a reply for a gossip stream"),
            )
            .ok()
    }

    fn seal(&mut self, message: &[u8]) -> Result<Vec<u8>, wire::Error> {
        let nonce = self.rng.random();
        stream::seal(message, &self.keys, nonce)
    }

    fn local_state(&mut self, now: Instant, join: bool) -> Vec<u8> {
        let nodes = self.swim.states(now);
        let user_state = self.db.local_state(join);
        PushPull {
            join,
            nodes,
            user_state,
        }
        .encode()
    }

    /// Merges the peer's half of a push/pull. Returns the peer's name.
    fn merge(&mut self, now: Instant, state: PushPull) -> Option<String> {
        if !self.swim.compatible(&state.nodes) {
            tracing::warn!(
                "ignoring a push/pull: the peer's cluster uses an incompatible protocol version"
            );
            self.rejected_streams += 1;
            return None;
        }
        let user_state = match open(&state.user_state) {
            Ok(Envelope::PushPull(user_state)) => Some(user_state),
            _ => None,
        };
        let name = user_state.as_ref().map(|state| state.node_name.clone());
        let remote = state
            .nodes
            .iter()
            .find(|row| Some(&row.alive.node) == name.as_ref());
        let remote = remote.map(|row| row.alive.addr);
        self.swim.merge(now, &mut self.rng, state.nodes, remote);
        // NetworkDB must know the nodes before it learns which networks they are in.
        self.process_actions(now);
        if let Some(user_state) = user_state {
            self.db.merge(now, user_state);
        }
        name
    }
}
