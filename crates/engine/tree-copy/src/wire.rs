//! The stream's format.
//!
//! A pass is [`MAGIC`], the version, and messages up to `End` or `Error`. Each message follows its length and its hash.

use std::io::{self, ErrorKind, Read, Write};

use borsh::{BorshDeserialize, BorshSerialize};

use crate::blocks::{Block, Hash, hash};
use crate::node::{Attributes, Kind};

const MAGIC: [u8; 8] = *b"pontree\n";
const VERSION: u32 = 1;
const MAX_MESSAGE: usize = 4 << 20;

#[derive(BorshSerialize, BorshDeserialize)]
pub(crate) enum Message {
    /// Lets the receiver report progress while the sender has nothing to send.
    Idle,
    Error(String),
    /// Begins the first pass. `total` counts the data, and `needed` also what it takes to store it.
    Start {
        is_file: bool,
        total: u64,
        needed: u64,
    },
    /// Creates an entry, or updates one of the same kind. A regular file's holes and data follow.
    Entry {
        path: Vec<u8>,
        kind: Kind,
        attributes: Attributes,
    },
    Link {
        path: Vec<u8>,
        original: Vec<u8>,
    },
    /// Removes an entry with all below it.
    Remove {
        path: Vec<u8>,
    },
    Hole(Block),
    /// Announces adjacent blocks, whose bytes follow the message.
    Data(Vec<Block>),
    /// Ends a pass. Only the last one has the digest of the tree.
    End {
        digest: Option<Hash>,
    },
}

pub(crate) fn write_version(out: &mut impl Write) -> io::Result<()> {
    (MAGIC, VERSION).serialize(out)
}

pub(crate) fn read_version(input: &mut impl Read) -> io::Result<()> {
    if read_array(input)? != MAGIC {
        return Err(corrupt("a pass has no header"));
    }
    let version = u32::from_le_bytes(read_array(input)?);
    if version != VERSION {
        let text = format!(
            "the stream has version {version}, but this node reads version {VERSION}: upgrade the older node"
        );
        return Err(io::Error::new(ErrorKind::Unsupported, text));
    }
    Ok(())
}

impl Message {
    pub fn write(&self, out: &mut impl Write) -> io::Result<()> {
        let body = borsh::to_vec(self)?;
        if body.len() > MAX_MESSAGE {
            return Err(io::Error::other(format!(
                "the xattrs take more than {MAX_MESSAGE} bytes"
            )));
        }
        (body.len() as u32, hash(&body)).serialize(out)?;
        out.write_all(&body)
    }

    pub fn read(input: &mut impl Read) -> io::Result<Self> {
        let length = u32::from_le_bytes(read_array(input)?) as usize;
        if length > MAX_MESSAGE {
            return Err(corrupt("a message is too long"));
        }
        let expected: Hash = read_array(input)?;
        let mut body = vec![0; length];
        input.read_exact(&mut body)?;
        if hash(&body) != expected {
            return Err(corrupt("a message has a wrong checksum"));
        }
        borsh::from_slice(&body).map_err(|_| corrupt("a message cannot be decoded"))
    }
}

pub(crate) fn corrupt(reason: &str) -> io::Error {
    io::Error::new(
        ErrorKind::InvalidData,
        format!("the stream is corrupt: {reason}"),
    )
}

fn read_array<const N: usize>(input: &mut impl Read) -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    input.read_exact(&mut bytes)?;
    Ok(bytes)
}
