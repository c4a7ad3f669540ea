//! ESP packets (RFC 4303) with AES-GCM (RFC 4106).
//!
//! ```text
//!   SPI (4)  sequence number (4)  IV (8)  data …  padding  its length (1)  next header (1)  check value (16)
//!   ├──────── authenticated ───┤          ├─────────────── encrypted ───────────────────┤
//! ```
//!
//! The IV is the packet's number (see `counter`), and the sequence number its lower half. So a receiver that knows this has
//! numbers of 64 bits to recognise repeated packets by, and any other sees an ordinary ESP packet.

use std::ops::Range;

use anyhow::Result;
use aws_lc_rs::constant_time::verify_slices_are_equal;

use crate::cipher::{Cipher, Nonce, TAG};
use crate::config::Association;

const HEADER: usize = 16;
/// Padding, its length and the next header end at a multiple of this.
const ALIGNMENT: usize = 4;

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
    spi: u32,
    salt: [u8; 4],
}

/// The contents of an ESP packet.
#[derive(Debug, PartialEq, Eq)]
pub struct Opened {
    pub next_header: u8,
    pub data: Range<usize>,
}

impl<const CHECK_VALUE: usize> Key<CHECK_VALUE> {
    pub fn new(association: &Association) -> Result<Self> {
        Ok(Self {
            cipher: Cipher::new(&association.key)?,
            spi: association.spi,
            salt: association.salt,
        })
    }

    /// The length of the ESP packet for this much data.
    pub fn sealed_len(data: usize) -> usize {
        HEADER + (data + 2).next_multiple_of(ALIGNMENT) + CHECK_VALUE
    }

    /// Encrypts `data` into an ESP packet, which is as long as [`Self::sealed_len`] says. Returns `None` if that fails; the
    /// packet must not be sent then.
    ///
    /// No two packets may have the same number.
    pub fn seal(&self, number: u64, data: &[u8], next_header: u8, packet: &mut [u8]) -> Option<()> {
        let (header, rest) = packet.split_first_chunk_mut::<HEADER>()?;
        let (text, check_value) = rest.split_last_chunk_mut::<CHECK_VALUE>()?;
        header[..4].copy_from_slice(&self.spi.to_be_bytes());
        header[4..8].copy_from_slice(&(number as u32).to_be_bytes());
        header[8..].copy_from_slice(&number.to_be_bytes());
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
        nonce
    }
}

/// The number of a packet, which is authentic only if the packet is.
pub fn number(packet: &[u8]) -> Option<u64> {
    let iv = packet.get(HEADER - 8..)?.first_chunk()?;
    Some(u64::from_be_bytes(*iv))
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
