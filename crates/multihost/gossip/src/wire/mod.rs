//! The encoding on port 7946: memberlist's messages in msgpack, the layers around them (compound, LZW, CRC, AES-GCM), the
//! framing of streams, and NetworkDB's protobuf messages inside them.
//!
//! ```text
//! datagram:  [encrypt [crc [compress [compound [message …]]]]]
//! stream:    0x0a len [encrypt [compress [message]]]
//! message:   ping … dead | user ─► networkdb::GossipMessage
//! ```
//!
//! Decoders never panic: they return an [`Error`] for malformed input. They allocate no more than a small multiple of the
//! input size. Decompression is limited by [`packet::MAX_INFLATED`] and [`stream::MAX_INFLATED`].

pub mod compound;
pub mod compress;
pub mod crypto;
pub mod message;
pub mod msgpack;
pub mod networkdb;
pub mod packet;
pub mod stream;
pub mod sync;

/// Why a message was rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    #[error("message ends too early")]
    Truncated,
    #[error("malformed {0}")]
    Malformed(&'static str),
    #[error("{0} is over its limit")]
    TooLarge(&'static str),
    #[error("no key decrypts it")]
    Undecryptable,
    #[error("not encrypted, but a key is configured")]
    Unencrypted,
    #[error("checksum does not match")]
    Checksum,
}

/// The type of a message: its first byte.
pub mod kind {
    pub const PING: u8 = 0;
    pub const INDIRECT_PING: u8 = 1;
    pub const ACK: u8 = 2;
    pub const SUSPECT: u8 = 3;
    pub const ALIVE: u8 = 4;
    pub const DEAD: u8 = 5;
    pub const PUSH_PULL: u8 = 6;
    pub const COMPOUND: u8 = 7;
    pub const USER: u8 = 8;
    pub const COMPRESS: u8 = 9;
    pub const ENCRYPT: u8 = 10;
    pub const NACK: u8 = 11;
    pub const HAS_CRC: u8 = 12;
    pub const ERR: u8 = 13;
}
