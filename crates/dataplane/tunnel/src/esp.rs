//! ESP packets (RFC 4303) with AES-GCM (RFC 4106).
//!
//! ```text
//!   SPI (4)  sequence number (4)  IV (8)  data …  padding  its length (1)  next header (1)  ICV (16)
//!   ├──────── authenticated ───┤          ├─────────────── encrypted ───────────────────┤
//! ```
//!
//! The IV is the packet's number (see `counter`), and the sequence number its lower half. So a receiver that knows this has
//! numbers of 64 bits to recognise repeated packets by, and any other sees an ordinary ESP packet.
//!
//! That is format 1. The two highest bits of the IV are the [`KeyKind`]; they are 0 in format 1, and
//! 3 is left for a later format. Format 2 has random bits in place of the sequence number, which
//! are XORed into the salt. A virtual machine that is restored with its memory repeats its packet
//! numbers under the same key, but draws other bits and so has other nonces. In a swarm, the four
//! highest of these bits are [`Marks`].

use std::ops::Range;

use anyhow::Result;
use aws_lc_rs::constant_time::verify_slices_are_equal;

use crate::cipher::{Cipher, Nonce, TAG};
use crate::config::{Association, KeyKind};

const HEADER: usize = 16;
/// Padding, its length and the next header end at a multiple of this.
const ALIGNMENT: usize = 4;
/// Bits of the IV below the kind of the key. Numbers that count nanoseconds fit until 2116.
const NUMBER_BITS: u32 = 62;

/// Next headers.
pub const IPV4: u8 = 4;
/// The packet carries no data for the receiver's IP layer.
pub const NONE: u8 = 59;

/// Packets between Pontoon's hosts.
pub type Esp = Key<TAG>;
/// Packets as Docker's nodes exchange them: with the first half of the check value.
pub type ShortEsp = Key<8>;

/// Encrypts or decrypts packets in one direction between two hosts.
pub struct Key<const CHECK_VALUE: usize> {
    cipher: Cipher,
    kind: KeyKind,
    spi: u32,
    salt: [u8; 4],
}

/// How many session keys a node of a swarm can have for one peer.
pub const SLOTS: u8 = 8;

/// The part of a swarm's packet that is authenticated but can be read without a key.
#[derive(Clone, Copy)]
pub struct Marks {
    /// The sender has addressed it to a relay. Others may reach a relay by mistake, as two homes
    /// can use the same private address.
    pub is_relayed: bool,
    /// Where the receiver keeps the session key.
    pub slot: u8,
}

impl Marks {
    pub fn of(packet: &[u8]) -> Self {
        let bits = packet.get(4).map_or(0, |byte| byte >> 4);
        Self {
            is_relayed: bits >= SLOTS,
            slot: bits % SLOTS,
        }
    }

    /// Writes the marks over the highest of a packet's random bits.
    pub fn over(self, random: u32) -> u32 {
        u32::from(self.is_relayed) << 31 | u32::from(self.slot) << 28 | random & 0x0fff_ffff
    }
}

/// The contents of an ESP packet.
#[derive(Debug, PartialEq, Eq)]
pub struct Opened {
    pub next_header: u8,
    pub data: Range<usize>,
}

impl<const CHECK_VALUE: usize> Key<CHECK_VALUE> {
    pub fn new(association: &Association) -> Result<Self> {
        Self::of_kind(association, KeyKind::Shared)
    }

    pub fn of_kind(association: &Association, kind: KeyKind) -> Result<Self> {
        Ok(Self {
            kind,
            cipher: Cipher::new(&association.key)?,
            spi: association.spi,
            salt: association.salt,
        })
    }

    pub fn kind(&self) -> KeyKind {
        self.kind
    }

    /// The length of the ESP packet for this much data.
    pub fn sealed_len(data: usize) -> usize {
        HEADER + (data + 2).next_multiple_of(ALIGNMENT) + CHECK_VALUE
    }

    /// How much data fits into an ESP packet of at most this length.
    pub fn room_in(sealed: usize) -> usize {
        (sealed / ALIGNMENT * ALIGNMENT).saturating_sub(HEADER + 2 + CHECK_VALUE)
    }

    /// Encrypts `data` into an ESP packet, which is as long as [`Self::sealed_len`] says. Returns `None` if that fails; the
    /// packet must not be sent then.
    ///
    /// No two packets may have the same number.
    pub fn seal(&self, number: u64, data: &[u8], next_header: u8, packet: &mut [u8]) -> Option<()> {
        self.seal_salted((number, 0), data, next_header, packet)
    }

    /// Like [`Self::seal`], with the random bits of format 2.
    pub fn seal_salted(
        &self,
        (number, random): (u64, u32),
        data: &[u8],
        next_header: u8,
        packet: &mut [u8],
    ) -> Option<()> {
        let (sequence, iv) = match self.kind {
            KeyKind::Shared => (number as u32, number),
            _ if number >> NUMBER_BITS != 0 => return None,
            kind => (random, (kind as u64) << NUMBER_BITS | number),
        };
        let (header, rest) = packet.split_first_chunk_mut::<HEADER>()?;
        let (text, check_value) = rest.split_last_chunk_mut::<CHECK_VALUE>()?;
        header[..4].copy_from_slice(&self.spi.to_be_bytes());
        header[4..8].copy_from_slice(&sequence.to_be_bytes());
        header[8..].copy_from_slice(&iv.to_be_bytes());
        let (copy, rest) = text.split_at_mut_checked(data.len())?;
        copy.copy_from_slice(data);
        let (padding, end) = rest.split_last_chunk_mut::<2>()?;
        for (byte, value) in padding.iter_mut().zip(1..) {
            *byte = value;
        }
        *end = [padding.len() as u8, next_header];
        let tag = self.cipher.seal(self.nonce(header), &header[..8], text)?;
        *check_value = *tag.first_chunk()?;
        Some(())
    }

    /// Decrypts a packet in place. Returns `None` if it is not authentic.
    pub fn open(&self, packet: &mut [u8]) -> Option<Opened> {
        let (header, rest) = packet.split_first_chunk_mut::<HEADER>()?;
        let (nonce, header) = (self.nonce(header), &header[..8]);
        let text = if CHECK_VALUE == TAG {
            self.cipher.open(nonce, header, rest)?
        } else {
            // The libraries only decrypt packets with a full check value. But decrypting is the same as encrypting again, and
            // encrypting the result once more computes the check value that the sender has shortened.
            let (text, check_value) = rest.split_last_chunk_mut::<CHECK_VALUE>()?;
            self.cipher.seal(nonce, header, text)?;
            let tag = self.cipher.seal(nonce, header, &mut text.to_vec())?;
            verify_slices_are_equal(&tag[..CHECK_VALUE], check_value).ok()?;
            text
        };
        let (padded, [padding, next_header]) = text.split_last_chunk()?;
        let data = padded.len().checked_sub(usize::from(*padding))?;
        Some(Opened {
            next_header: *next_header,
            data: HEADER..HEADER + data,
        })
    }

    fn nonce(&self, header: &[u8; HEADER]) -> Nonce {
        let mut nonce = [0; 12];
        nonce[..4].copy_from_slice(&self.salt);
        nonce[4..].copy_from_slice(&header[8..]);
        if self.kind != KeyKind::Shared {
            for (salt, random) in nonce.iter_mut().zip(&header[4..8]) {
                *salt ^= random;
            }
        }
        nonce
    }
}

/// The number of a packet, which is authentic only if the packet is.
pub fn number(packet: &[u8]) -> Option<u64> {
    let iv = packet.get(HEADER - 8..)?.first_chunk()?;
    Some(u64::from_be_bytes(*iv))
}

/// The kind of key and the number of a packet between Pontoon's hosts. `None` for a later format.
pub fn kind_and_number(packet: &[u8]) -> Option<(KeyKind, u64)> {
    let iv = number(packet)?;
    let kinds = [KeyKind::Shared, KeyKind::Bootstrap, KeyKind::Session];
    let kind = kinds.get((iv >> NUMBER_BITS) as usize)?;
    Some((*kind, iv & ((1 << NUMBER_BITS) - 1)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn association(key: usize) -> Association {
        Association {
            spi: 0x1234_5678,
            key: (0..key as u8).collect(),
            salt: [1, 2, 3, 4],
        }
    }

    fn sealed(association: &Association, data: &[u8], number: u64) -> Vec<u8> {
        let mut packet = vec![0; Esp::sealed_len(data.len())];
        let sealer = Esp::new(association).unwrap();
        sealer.seal(number, data, IPV4, &mut packet).unwrap();
        packet
    }

    #[test]
    fn only_unchanged_packets_are_opened() {
        for (key, len) in [(16, 0), (32, 1), (16, 2), (32, 3), (16, 1400)] {
            let association = association(key);
            let data: Vec<u8> = (0..len).map(|i| i as u8).collect();
            let packet = sealed(&association, &data, 7 << 32 | 5);
            assert_eq!(packet.len() % 4, 0);
            assert_eq!(packet[..8], [0x12, 0x34, 0x56, 0x78, 0, 0, 0, 5]);
            assert_eq!(number(&packet), Some(7 << 32 | 5));
            let opener = Esp::new(&association).unwrap();
            let mut copy = packet.clone();
            let opened = opener.open(&mut copy).unwrap();
            assert_eq!((&copy[opened.data], opened.next_header), (&data[..], IPV4));
            for at in 0..packet.len() {
                let mut copy = packet.clone();
                copy[at] ^= 1;
                assert_eq!(opener.open(&mut copy), None, "{at}");
                assert_eq!(opener.open(&mut packet[..at].to_vec()), None, "{at}");
            }
        }
    }

    #[test]
    fn keys_of_a_wrong_length_are_refused() {
        assert!(Esp::new(&association(17)).is_err());
    }
}
