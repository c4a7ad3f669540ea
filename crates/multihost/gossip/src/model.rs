//! The crate's public data types.

use std::{
    fmt,
    net::{IpAddr, SocketAddr},
};

use bytes::Bytes;

/// Configuration of this node.
#[derive(Clone)]
pub struct Config {
    /// NetworkDB's node name: 12 hex characters, different each time the agent starts.
    pub node_name: String,
    /// Address on which the UDP and TCP sockets listen.
    pub bind: SocketAddr,
    /// Address that other nodes are told to use.
    pub advertise: SocketAddr,
    /// AES keys. The first one encrypts, all of them decrypt. Without keys, messages are sent in plain text.
    pub keys: Vec<Vec<u8>>,
}

impl fmt::Debug for Config {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Config")
            .field("node_name", &self.node_name)
            .field("bind", &self.bind)
            .field("advertise", &self.advertise)
            .field("keys", &self.keys.len())
            .finish()
    }
}

/// A change in the cluster or in a joined network. Changes to this node's own entries are not reported.
///
/// Keep entries by `(network, table, key)`. Two entries with the same address under different keys mean that the address
/// moved: the entry that was set last is right, and the delete of the other one may still arrive after it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    NodeJoin {
        name: String,
        addr: IpAddr,
    },
    NodeLeave {
        name: String,
        addr: IpAddr,
    },
    /// An entry was created, or its value or owner changed.
    EntrySet {
        network: String,
        table: String,
        key: String,
        owner: String,
        value: Bytes,
        /// Lamport time at which its owner set it.
        time: u64,
    },
    /// This node has all that a peer knows about the network, or it has peers and none is in the
    /// network. Entries kept from an earlier run can be dropped now if they were not reported again.
    Synced {
        network: String,
    },
    /// An entry was deleted, or its owner left or failed. `value` is the last one reported. If a failed owner returns, its
    /// remaining entries are set again.
    EntryDelete {
        network: String,
        table: String,
        key: String,
        owner: String,
        value: Bytes,
    },
}

/// A member of the cluster or of a network.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Peer {
    pub name: String,
    pub addr: IpAddr,
}

/// How many peers have confirmed an entry of this node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Confirmations {
    /// The entry's current value.
    pub value: Bytes,
    /// Peers that have not confirmed this value yet.
    pub pending: usize,
    /// Peers that run Docker and never confirm.
    pub unsupported: usize,
}

/// Counters for diagnosis.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Stats {
    /// Active nodes, including this one.
    pub members: usize,
    /// Nodes that failed without leaving. The agent keeps trying to reach them.
    pub failed: usize,
    /// Joined networks.
    pub networks: usize,
    /// Live entries in the joined networks, including this node's own.
    pub entries: usize,
    /// Messages waiting to be gossiped.
    pub queued: usize,
    /// Outgoing streams that are open or being opened.
    pub streams: usize,
    /// Datagrams, and messages inside them, that were malformed or not encrypted with our keys.
    pub rejected_packets: u64,
    pub rejected_streams: u64,
    /// Malformed NetworkDB messages inside valid packets.
    pub rejected_events: u64,
    /// Lifeguard's health score: 0 is healthy, 7 means that hardly any node answers us.
    pub health: u32,
}

#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct Error(pub String);
