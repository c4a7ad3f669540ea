//! Pontoon's additions to NetworkDB: pushes with receipts, and anti-entropy by digests. Docker's nodes never get them.

use encodings::fnv;

/// A datagram with all entries of the sender whose Lamport times are above `after`, up to `upto`.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Push {
    #[prost(string, tag = "1")]
    pub node_name: String,
    #[prost(string, tag = "2")]
    pub network_id: String,
    /// Lamport time at which the sender joined the network.
    #[prost(uint64, tag = "3")]
    pub joined: u64,
    #[prost(uint64, tag = "4")]
    pub after: u64,
    #[prost(uint64, tag = "5")]
    pub upto: u64,
    /// Encoded `TableEvent`s.
    #[prost(bytes = "vec", repeated, tag = "6")]
    pub events: Vec<Vec<u8>>,
    /// Only in a check, which has no events: the digest of all the sender's entries.
    #[prost(fixed64, optional, tag = "7")]
    pub digest: Option<u64>,
}

/// The answer to a [`Push`].
#[derive(Clone, PartialEq, prost::Message)]
pub struct Receipt {
    #[prost(string, tag = "1")]
    pub node_name: String,
    #[prost(string, tag = "2")]
    pub network_id: String,
    #[prost(uint64, tag = "3")]
    pub after: u64,
    #[prost(uint64, tag = "4")]
    pub upto: u64,
    /// Only for a check: whether the digests are equal.
    #[prost(bool, optional, tag = "5")]
    pub equal: Option<bool>,
}

/// A datagram with the digest of a network's nodes and entries, or, without a network, of the cluster's members.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Digest {
    #[prost(string, tag = "1")]
    pub node_name: String,
    #[prost(string, tag = "2")]
    pub network_id: String,
    #[prost(fixed64, tag = "3")]
    pub digest: u64,
    #[prost(bool, tag = "4")]
    pub is_reply: bool,
    /// The sender's Lamport time for entries. Of two endpoints with one address the later wins, so a node needs it before its first entry.
    #[prost(uint64, tag = "5")]
    pub l_time: u64,
}

/// A request on a stream, which a [`Piece`] answers.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Pull {
    #[prost(string, tag = "1")]
    pub network_id: String,
    /// Without `wanted`, the request is for the summaries of all owners, unless the network has this digest.
    #[prost(fixed64, tag = "2")]
    pub digest: u64,
    #[prost(message, repeated, tag = "3")]
    pub wanted: Vec<Wanted>,
}

/// The entries of an owner whose Lamport times are above `after`.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Wanted {
    #[prost(string, tag = "1")]
    pub owner: String,
    #[prost(uint64, tag = "2")]
    pub after: u64,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct Piece {
    #[prost(message, repeated, tag = "1")]
    pub summaries: Vec<Summary>,
    /// A compound of table events.
    #[prost(bytes = "vec", tag = "2")]
    pub payload: Vec<u8>,
    /// How many of the wanted owners the payload has completely.
    #[prost(uint32, tag = "3")]
    pub complete: u32,
    /// How far it has the entries of the next one.
    #[prost(uint64, tag = "4")]
    pub reached: u64,
}

/// What a node has of one owner's entries.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Summary {
    #[prost(string, tag = "1")]
    pub owner: String,
    /// Lamport time at which the owner joined the network.
    #[prost(uint64, tag = "2")]
    pub joined: u64,
    #[prost(fixed64, tag = "3")]
    pub digest: u64,
    /// The highest Lamport time among them.
    #[prost(uint64, tag = "4")]
    pub newest: u64,
}

/// Hashes a text and a number: FNV-1a, then SplitMix64's finaliser. A digest is the XOR of such hashes, so this is part of the
/// protocol.
pub fn hash(text: &str, number: u64) -> u64 {
    let bytes = text.bytes().chain(number.to_le_bytes());
    let mut hash = fnv::hash64(bytes);
    for (shift, factor) in [(30, 0xbf58_476d_1ce4_e5b9), (27, 0x94d0_49bb_1331_11eb)] {
        hash = (hash ^ (hash >> shift)).wrapping_mul(factor);
    }
    hash ^ (hash >> 31)
}
