//! The Internet checksum (RFC 1071).
//!
//! Sums are kept in the host's byte order: the ones' complement sum of swapped words is the swapped sum, so data need not be
//! converted.

/// A sum of 16-bit words that has not been folded yet.
#[derive(Clone, Copy, Debug, Default)]
pub struct Sum(u64);

impl Sum {
    /// Adds data that starts at an even offset.
    pub fn bytes(mut self, data: &[u8]) -> Self {
        // Independent lanes, which the compiler turns into vector instructions.
        let mut lanes = [0u64; 8];
        let (blocks, rest) = data.as_chunks::<32>();
        for block in blocks {
            let (words, _) = block.as_chunks::<4>();
            for (lane, word) in lanes.iter_mut().zip(words) {
                *lane += u64::from(u32::from_ne_bytes(*word));
            }
        }
        self.0 += lanes.iter().sum::<u64>();
        let (words, rest) = rest.as_chunks::<4>();
        for word in words {
            self.0 += u64::from(u32::from_ne_bytes(*word));
        }
        let (words, last) = rest.as_chunks::<2>();
        for word in words {
            self.0 += u64::from(u16::from_ne_bytes(*word));
        }
        if let [byte] = last {
            self.0 += u64::from(u16::from_ne_bytes([*byte, 0]));
        }
        self
    }

    /// Adds a number that is in network byte order in the packet.
    pub fn number(self, value: u16) -> Self {
        Self(self.0 + u64::from(value.to_be()))
    }

    /// The sum as 16 bits, as they stand in a packet.
    pub fn folded(self) -> [u8; 2] {
        let mut sum = self.0;
        while sum > 0xffff {
            sum = (sum & 0xffff) + (sum >> 16);
        }
        (sum as u16).to_ne_bytes()
    }

    /// The checksum field that makes the sum right.
    pub fn complement(self) -> [u8; 2] {
        self.folded().map(|byte| !byte)
    }

    /// Whether this is the sum of data that includes its correct checksum.
    pub fn is_correct(self) -> bool {
        self.folded() == [0xff; 2]
    }
}

#[cfg(test)]
mod tests {
    use super::Sum;

    /// The example of RFC 1071, section 3.
    #[test]
    fn example_of_the_rfc() {
        let data = [0x00, 0x01, 0xf2, 0x03, 0xf4, 0xf5, 0xf6, 0xf7];
        assert_eq!(Sum::default().bytes(&data).folded(), [0xdd, 0xf2]);
        assert_eq!(Sum::default().bytes(&data).complement(), [0x22, 0x0d]);
    }

    #[test]
    fn long_data_is_summed_like_short_data() {
        let data: Vec<u8> = (0..=255).cycle().take(1401).collect();
        let parts = data.chunks(2).fold(Sum::default(), Sum::bytes);
        assert_eq!(Sum::default().bytes(&data).folded(), parts.folded());
        let (a, b) = data.split_at(700);
        assert_eq!(Sum::default().bytes(a).bytes(b).folded(), parts.folded());
    }
}
