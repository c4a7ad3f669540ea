//! Datagrams. Several messages become a compound, which is compressed if that makes it smaller, then gets a CRC, and is then
//! encrypted.

use super::{Error, compound, compress, crypto::Keyring, kind, message, message::Message};

/// memberlist's `UDPBufferSize` as Docker sets it.
pub const UDP_BUFFER_SIZE: usize = 1400;

/// The most bytes that one datagram may decompress to, including nested compression.
pub const MAX_INFLATED: usize = 256 * 1024;

/// Shorter messages, such as pings and receipts, hardly shrink, and the encoder takes longer to set up than they take to send.
const MIN_COMPRESSED: usize = 128;
/// Compound and compressed messages may contain each other. Real nodes never nest more than two layers.
const MAX_LAYERS: u8 = 4;

/// Encodes messages as one datagram. Set `crc` only for receivers that speak protocol version 5. `nonce` must be different
/// for every call; it is unused without keys.
pub fn encode<T: AsRef<[u8]>>(
    messages: &[T],
    crc: bool,
    keys: &Keyring,
    nonce: [u8; 12],
) -> Result<Vec<u8>, Error> {
    let mut body = match messages {
        [only] => only.as_ref().to_vec(),
        many => compound::encode(many),
    };
    if body.len() >= MIN_COMPRESSED
        && let Some(packed) = compress::encode(&body)
        && packed.len() < body.len()
    {
        body = packed;
    }
    if crc {
        let mut framed = vec![kind::HAS_CRC];
        framed.extend_from_slice(&crc32fast::hash(&body).to_be_bytes());
        framed.extend_from_slice(&body);
        body = framed;
    }
    if keys.is_empty() {
        return Ok(body);
    }
    let mut sealed = Vec::new();
    keys.seal(nonce, &[], &body, &mut sealed)?;
    Ok(sealed)
}

/// The messages in a datagram.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Decoded {
    pub messages: Vec<Message>,
    /// Number of malformed messages. As in memberlist, the others are still handled.
    pub rejected: usize,
}

pub fn decode(datagram: &[u8], keys: &Keyring) -> Result<Decoded, Error> {
    let opened;
    let mut body = datagram;
    if !keys.is_empty() {
        opened = keys.open(&[], datagram)?;
        body = &opened;
    }
    if body.first() == Some(&kind::HAS_CRC)
        && let Some((crc, rest)) = body[1..].split_first_chunk::<4>()
    {
        if crc32fast::hash(rest) != u32::from_be_bytes(*crc) {
            return Err(Error::Checksum);
        }
        body = rest;
    }
    let mut out = Decoded::default();
    let mut budget = MAX_INFLATED;
    unpack(body, 0, &mut budget, &mut out)?;
    Ok(out)
}

fn unpack(bytes: &[u8], layer: u8, budget: &mut usize, out: &mut Decoded) -> Result<(), Error> {
    let (&first, body) = bytes.split_first().ok_or(Error::Truncated)?;
    if layer > MAX_LAYERS {
        return Err(Error::TooLarge("nesting"));
    }
    match first {
        kind::COMPOUND => {
            for part in compound::decode(body)? {
                if unpack(part, layer + 1, budget, out).is_err() {
                    out.rejected += 1;
                }
            }
        }
        kind::COMPRESS => {
            let inner = compress::decode(body, *budget)?;
            *budget -= inner.len();
            unpack(&inner, layer + 1, budget, out)?;
        }
        _ => out.messages.push(message::decode(bytes)?),
    }
    Ok(())
}
