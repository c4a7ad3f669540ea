//! X25519, SHA-256 and AES-GCM for `snow`. Unlike its own, these erase their keys.

use aws_lc_rs::digest::{SHA256, digest};
use snow::Error;
use snow::params::{CipherChoice, DHChoice, HashChoice};
use snow::resolvers::CryptoResolver;
use snow::types;
use zeroize::{Zeroize as _, Zeroizing};

use crate::cipher::{Cipher, Nonce, TAG};
use crate::host_key::{HostKey, PublicKey};

/// The primitives of one handshake, with its ephemeral key.
pub struct Primitives(pub HostKey);

impl CryptoResolver for Primitives {
    fn resolve_rng(&self) -> Option<Box<dyn types::Random>> {
        Some(Box::new(Ephemeral(Some(self.0.clone()))))
    }

    fn resolve_dh(&self, _: &DHChoice) -> Option<Box<dyn types::Dh>> {
        Some(Box::new(X25519([0; 32].into(), [0; 32])))
    }

    fn resolve_hash(&self, _: &HashChoice) -> Option<Box<dyn types::Hash>> {
        // No input is longer, so the buffer leaves no copy behind.
        Some(Box::new(Sha256(Vec::with_capacity(256).into())))
    }

    fn resolve_cipher(&self, _: &CipherChoice) -> Option<Box<dyn types::Cipher>> {
        Some(Box::new(AesGcm(None)))
    }
}

/// The only random bytes that a handshake needs.
struct Ephemeral(Option<HostKey>);

impl types::Random for Ephemeral {
    fn try_fill_bytes(&mut self, bytes: &mut [u8]) -> Result<(), Error> {
        bytes.copy_from_slice(&self.0.as_ref().ok_or(Error::Rng)?.0);
        self.0 = None;
        Ok(())
    }
}

struct X25519(HostKey, PublicKey);

impl types::Dh for X25519 {
    fn name(&self) -> &'static str {
        "25519"
    }

    fn pub_len(&self) -> usize {
        32
    }

    fn priv_len(&self) -> usize {
        32
    }

    fn set(&mut self, private: &[u8]) {
        self.0.0.copy_from_slice(private);
        // With a wrong public key, the handshake fails.
        self.1 = self.0.public().unwrap_or_default();
    }

    fn generate(&mut self, random: &mut dyn types::Random) -> Result<(), Error> {
        random.try_fill_bytes(&mut self.0.0)?;
        self.1 = self.0.public().map_err(|_| Error::Dh)?;
        Ok(())
    }

    fn pubkey(&self) -> &[u8] {
        &self.1
    }

    fn privkey(&self) -> &[u8] {
        &self.0.0
    }

    fn dh(&self, other: &[u8], out: &mut [u8]) -> Result<(), Error> {
        let shared = self.0.agree(other.first_chunk().ok_or(Error::Dh)?);
        out[..32].copy_from_slice(&*shared.map_err(|_| Error::Dh)?);
        Ok(())
    }
}

struct Sha256(Zeroizing<Vec<u8>>);

impl types::Hash for Sha256 {
    fn name(&self) -> &'static str {
        "SHA256"
    }

    fn block_len(&self) -> usize {
        64
    }

    fn hash_len(&self) -> usize {
        32
    }

    fn reset(&mut self) {
        self.0.zeroize();
    }

    fn input(&mut self, data: &[u8]) {
        self.0.extend(data);
    }

    fn result(&mut self, out: &mut [u8]) {
        out[..32].copy_from_slice(digest(&SHA256, &self.0).as_ref());
    }
}

struct AesGcm(Option<Cipher>);

impl types::Cipher for AesGcm {
    fn name(&self) -> &'static str {
        "AESGCM"
    }

    fn set(&mut self, key: &[u8; 32]) {
        self.0 = Cipher::new(key).ok();
    }

    /// After a failure, the message is too short to be sent.
    fn encrypt(&self, number: u64, header: &[u8], plain: &[u8], out: &mut [u8]) -> usize {
        let (text, rest) = out.split_at_mut(plain.len());
        text.copy_from_slice(plain);
        let Some(tag) = self
            .0
            .as_ref()
            .and_then(|cipher| cipher.seal(nonce(number), header, text))
        else {
            return 0;
        };
        rest[..TAG].copy_from_slice(&tag);
        plain.len() + TAG
    }

    fn decrypt(
        &self,
        number: u64,
        header: &[u8],
        sealed: &[u8],
        out: &mut [u8],
    ) -> Result<usize, Error> {
        let cipher = self.0.as_ref().ok_or(Error::Decrypt)?;
        let mut text = sealed.to_vec();
        let plain = cipher
            .open(nonce(number), header, &mut text)
            .ok_or(Error::Decrypt)?;
        out[..plain.len()].copy_from_slice(plain);
        Ok(plain.len())
    }
}

fn nonce(number: u64) -> Nonce {
    let mut nonce = [0; 12];
    nonce[4..].copy_from_slice(&number.to_be_bytes());
    nonce
}
