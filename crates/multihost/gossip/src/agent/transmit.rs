//! The agent's output: datagrams to send and streams to open, with the purpose of each stream.

use std::{net::SocketAddr, time::Duration};

/// A task for the runner.
#[derive(Debug, PartialEq, Eq)]
pub enum Transmit {
    Datagram {
        to: SocketAddr,
        bytes: Vec<u8>,
    },
    /// Open a stream, then call [`super::Agent::handle_connected`]. If that takes longer than `timeout`, call
    /// [`super::Agent::handle_stream_failed`].
    Connect {
        stream: StreamId,
        to: SocketAddr,
        timeout: Duration,
    },
}

/// Identifies an outgoing stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct StreamId(pub(super) u64);

/// The bytes to write to an outgoing stream.
#[derive(Debug, PartialEq, Eq)]
pub struct Outgoing {
    pub bytes: Vec<u8>,
    /// Whether the peer answers with a frame. If not, the stream is closed once everything is written.
    pub expects_reply: bool,
}

/// The purpose of an outgoing stream.
#[derive(Debug)]
pub(super) enum Exchange {
    PushPull {
        join: bool,
    },
    Ping {
        seq: u32,
        message: Vec<u8>,
    },
    BulkSync {
        peer: String,
        networks: Vec<String>,
        unsolicited: bool,
    },
    Pull {
        peer: String,
        network: String,
    },
    User {
        payload: Vec<u8>,
    },
}
