//! Encryption of the store's file: AES-256-GCM with a random nonce for each value.

use aws_lc_rs::aead::{AES_256_GCM, Aad, Nonce, RandomizedNonceKey};

use crate::error::Error;

const NONCE: usize = 12;

/// The key that encrypts the log and the snapshots on disk.
#[derive(Clone, PartialEq, Eq)]
pub struct Key([u8; 32]);

impl Key {
    pub fn new(bytes: [u8; 32]) -> Self {
        Self(bytes)
    }

    pub fn random() -> Result<Self, Error> {
        let mut bytes = [0; 32];
        aws_lc_rs::rand::fill(&mut bytes)
            .map_err(|_| Error::Storage("the system has no random numbers".into()))?;
        Ok(Self(bytes))
    }

    pub fn bytes(&self) -> &[u8; 32] {
        &self.0
    }

    pub(crate) fn cipher(&self) -> Result<Cipher, Error> {
        RandomizedNonceKey::new(&AES_256_GCM, &self.0)
            .map(Cipher)
            .map_err(|_| Error::Storage("invalid key".into()))
    }
}

impl std::fmt::Debug for Key {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Key(…)")
    }
}

pub(crate) struct Cipher(RandomizedNonceKey);

impl Cipher {
    /// Returns nonce, encrypted value and tag. `place` says where the value is stored, so that none can be moved elsewhere.
    pub fn seal(&self, place: u64, value: &[u8]) -> Result<Vec<u8>, Error> {
        let mut sealed = value.to_vec();
        let nonce = self
            .0
            .seal_in_place_append_tag(Aad::from(place.to_le_bytes()), &mut sealed)
            .map_err(|_| Error::Storage("failed to encrypt the store".into()))?;
        sealed.splice(0..0, nonce.as_ref().iter().copied());
        Ok(sealed)
    }

    /// Returns `None` if the value was damaged, moved, or encrypted with another key.
    pub fn open(&self, place: u64, sealed: &[u8]) -> Option<Vec<u8>> {
        let (nonce, value) = sealed.split_first_chunk::<NONCE>()?;
        let mut value = value.to_vec();
        let length = self
            .0
            .open_in_place(
                Nonce::from(nonce),
                Aad::from(place.to_le_bytes()),
                &mut value,
            )
            .ok()?
            .len();
        value.truncate(length);
        Some(value)
    }
}
