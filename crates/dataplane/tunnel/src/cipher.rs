//! AES-GCM, by the library that is faster on this processor.
//!
//! `aws-lc-rs` encrypts several blocks with one instruction (VAES) only if the processor has AVX-512. `ring` does so with AVX2, which
//! is all that AMD's Zen 3 and Intel's desktop processors have.

use anyhow::{Context as _, Result, bail};
use aws_lc_rs::aead as aws;
use ring::aead as ring;

pub const TAG: usize = 16;
pub type Nonce = [u8; 12];

pub enum Cipher {
    Aws(aws::LessSafeKey),
    Ring(Box<ring::LessSafeKey>),
}

impl Cipher {
    /// The key has 16 or 32 bytes.
    pub fn new(key: &[u8]) -> Result<Self> {
        #[cfg(target_arch = "x86_64")]
        if is_x86_feature_detected!("vaes") && !is_x86_feature_detected!("avx512f") {
            return Self::of_library(key, true);
        }
        Self::of_library(key, false)
    }

    fn of_library(key: &[u8], use_ring: bool) -> Result<Self> {
        let (of_aws, of_ring) = match key.len() {
            16 => (&aws::AES_128_GCM, &ring::AES_128_GCM),
            32 => (&aws::AES_256_GCM, &ring::AES_256_GCM),
            len => bail!("a key has {len} bytes instead of 16 or 32"),
        };
        let cipher = if use_ring {
            let key = ring::UnboundKey::new(of_ring, key).ok();
            key.map(|key| Self::Ring(Box::new(ring::LessSafeKey::new(key))))
        } else {
            let key = aws::UnboundKey::new(of_aws, key).ok();
            key.map(|key| Self::Aws(aws::LessSafeKey::new(key)))
        };
        cipher.context("unusable key")
    }

    /// Encrypts `text` in place. Returns the tag, which also covers `header`. No two texts may have the same nonce.
    pub fn seal(&self, nonce: Nonce, header: &[u8], text: &mut [u8]) -> Option<[u8; TAG]> {
        match self {
            Self::Aws(key) => {
                let nonce = aws::Nonce::assume_unique_for_key(nonce);
                let tag = key.seal_in_place_separate_tag(nonce, aws::Aad::from(header), text);
                tag.ok()?.as_ref().try_into().ok()
            }
            Self::Ring(key) => {
                let nonce = ring::Nonce::assume_unique_for_key(nonce);
                let tag = key.seal_in_place_separate_tag(nonce, ring::Aad::from(header), text);
                tag.ok()?.as_ref().try_into().ok()
            }
        }
    }

    /// Decrypts in place a text that ends with its tag. Returns `None` if it is not authentic.
    pub fn open<'a>(
        &self,
        nonce: Nonce,
        header: &[u8],
        text: &'a mut [u8],
    ) -> Option<&'a mut [u8]> {
        match self {
            Self::Aws(key) => {
                let nonce = aws::Nonce::assume_unique_for_key(nonce);
                key.open_in_place(nonce, aws::Aad::from(header), text).ok()
            }
            Self::Ring(key) => {
                let nonce = ring::Nonce::assume_unique_for_key(nonce);
                key.open_in_place(nonce, ring::Aad::from(header), text).ok()
            }
        }
    }
}

impl Drop for Cipher {
    fn drop(&mut self) {
        // Only aws-lc erases its keys itself.
        if let Self::Ring(key) = self
            && let Ok(blank) = ring::UnboundKey::new(&ring::AES_256_GCM, &[0; 32])
        {
            **key = ring::LessSafeKey::new(blank);
            std::hint::black_box(key);
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn each_library_opens_what_the_other_has_sealed(
            key: [u8; 32],
            key_len in prop::sample::select(&[16, 32][..]),
            nonce: Nonce,
            ring_seals: bool,
            data in prop::collection::vec(any::<u8>(), 0..1500),
        ) {
            let cipher = |use_ring| Cipher::of_library(&key[..key_len], use_ring).unwrap();
            let mut text = data.clone();
            let tag = cipher(ring_seals).seal(nonce, b"header", &mut text).unwrap();
            text.extend(tag);
            let other = cipher(!ring_seals);
            prop_assert!(other.open(nonce, b"forged", &mut text.clone()).is_none());
            prop_assert_eq!(other.open(nonce, b"header", &mut text).unwrap(), &data[..]);
        }
    }
}
