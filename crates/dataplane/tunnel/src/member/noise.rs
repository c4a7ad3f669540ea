//! The handshake `Noise_KK_25519_AESGCM_SHA256` of the Noise Protocol Framework.
//!
//! ```text
//!   -> e, es, ss
//!   <- e, ee, se
//! ```
//!
//! Both sides know each other's static key beforehand. The payload of each message is one byte.

use aws_lc_rs::{digest, hmac};

use crate::cipher::{Cipher, TAG};
use crate::host_key::{HostKey, PublicKey};
use crate::sys::erase;

const NAME: &[u8; 32] = b"Noise_KK_25519_AESGCM_SHA256\0\0\0\0";
const PROLOGUE: &[u8] = b"pontoon swarm 1";

/// An ephemeral public key, and the encrypted payload.
pub type Handshake = [u8; 32 + 1 + TAG];

/// The static keys of two nodes.
pub struct Pair {
    own: HostKey,
    own_public: PublicKey,
    other: PublicKey,
    shared: [u8; 32],
}

/// The result of a handshake.
pub struct Agreed {
    pub send: [u8; 32],
    pub receive: [u8; 32],
    /// The same on both sides, and not secret.
    pub hash: [u8; 32],
    /// The other side's payload.
    pub payload: u8,
}

impl Drop for Agreed {
    fn drop(&mut self) {
        erase(&mut self.send);
        erase(&mut self.receive);
    }
}

/// A handshake that waits for its response.
pub struct Initiator {
    state: Symmetric,
    ephemeral: HostKey,
    pub message: Handshake,
}

impl Pair {
    /// Returns `None` if the other key is unusable.
    pub fn new(own: &HostKey, other: PublicKey) -> Option<Self> {
        Some(Self {
            own: own.clone(),
            own_public: own.public().ok()?,
            other,
            shared: own.agree(&other).ok()?,
        })
    }

    /// Derives a lasting secret of the two nodes.
    pub fn derive(&self, purpose: &[u8]) -> [u8; 32] {
        mac(&mac(PROLOGUE, &self.shared), purpose)
    }

    pub fn initiate(&self, ephemeral: HostKey, payload: u8) -> Option<Initiator> {
        let mut state = Symmetric::new(&self.own_public, &self.other);
        let secrets = [ephemeral.agree(&self.other).ok()?, self.shared];
        let message = state.write(&ephemeral, secrets, payload)?;
        Some(Initiator {
            state,
            ephemeral,
            message,
        })
    }

    pub fn respond(
        &self,
        initiation: &Handshake,
        ephemeral: &HostKey,
        payload: u8,
    ) -> Option<(Handshake, Agreed)> {
        let mut state = Symmetric::new(&self.other, &self.own_public);
        let theirs = initiation.first_chunk()?;
        let received = state.read(initiation, [self.own.agree(theirs).ok()?, self.shared])?;
        let secrets = [
            ephemeral.agree(theirs).ok()?,
            ephemeral.agree(&self.other).ok()?,
        ];
        let response = state.write(ephemeral, secrets, payload)?;
        let [receive, send] = hkdf(&state.chain, &[]);
        let agreed = Agreed {
            send,
            receive,
            hash: state.hash,
            payload: received,
        };
        Some((response, agreed))
    }

    pub fn finish(&self, initiator: &Initiator, response: &Handshake) -> Option<Agreed> {
        let mut state = initiator.state.clone();
        let theirs = response.first_chunk()?;
        let secrets = [
            initiator.ephemeral.agree(theirs).ok()?,
            self.own.agree(theirs).ok()?,
        ];
        let payload = state.read(response, secrets)?;
        let [send, receive] = hkdf(&state.chain, &[]);
        Some(Agreed {
            send,
            receive,
            hash: state.hash,
            payload,
        })
    }
}

/// Noise's `SymmetricState`. Each key encrypts once, so all nonces are zero.
#[derive(Clone)]
struct Symmetric {
    chain: [u8; 32],
    hash: [u8; 32],
}

impl Symmetric {
    fn new(initiator: &PublicKey, responder: &PublicKey) -> Self {
        let mut state = Self {
            chain: *NAME,
            hash: *NAME,
        };
        for data in [PROLOGUE, initiator, responder] {
            state.mix_hash(data);
        }
        state
    }

    fn mix_hash(&mut self, data: &[u8]) {
        let hash = digest::digest(&digest::SHA256, &[&self.hash, data].concat());
        self.hash.copy_from_slice(hash.as_ref());
    }

    /// Processes the three tokens of a message, and returns the key for its payload.
    fn mix(&mut self, ephemeral: &[u8], [first, second]: [[u8; 32]; 2]) -> Option<Cipher> {
        self.mix_hash(ephemeral);
        let [chain, _] = hkdf(&self.chain, &first);
        let [chain, key] = hkdf(&chain, &second);
        self.chain = chain;
        Cipher::new(&key).ok()
    }

    fn write(
        &mut self,
        ephemeral: &HostKey,
        secrets: [[u8; 32]; 2],
        payload: u8,
    ) -> Option<Handshake> {
        let public = ephemeral.public().ok()?;
        let mut text = vec![payload];
        let tag = self
            .mix(&public, secrets)?
            .seal([0; 12], &self.hash, &mut text)?;
        text.extend(tag);
        self.mix_hash(&text);
        [&public[..], &text].concat().try_into().ok()
    }

    fn read(&mut self, message: &Handshake, secrets: [[u8; 32]; 2]) -> Option<u8> {
        let (public, text) = message.split_at(32);
        let cipher = self.mix(public, secrets)?;
        let payload = *cipher
            .open([0; 12], &self.hash, &mut text.to_vec())?
            .first()?;
        self.mix_hash(text);
        Some(payload)
    }
}

impl Drop for Symmetric {
    fn drop(&mut self) {
        erase(&mut self.chain);
    }
}

fn mac(key: &[u8], data: &[u8]) -> [u8; 32] {
    let mut tag = [0; 32];
    tag.copy_from_slice(hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key), data).as_ref());
    tag
}

fn hkdf(chain: &[u8; 32], input: &[u8]) -> [[u8; 32]; 2] {
    let key = mac(chain, input);
    let first = mac(&key, &[1]);
    [first, mac(&key, &[&first[..], &[2]].concat())]
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(byte: u8) -> HostKey {
        [byte; 32].into()
    }

    fn pair(own: u8, other: u8) -> Pair {
        Pair::new(&key(own), key(other).public().unwrap()).unwrap()
    }

    /// The expected values are computed by Python's package `noiseprotocol`.
    #[test]
    fn handshake_agrees_with_another_implementation() {
        let initiator = pair(1, 2).initiate(key(3), 5).unwrap();
        let (response, theirs) = pair(2, 1).respond(&initiator.message, &key(4), 6).unwrap();
        let ours = pair(1, 2).finish(&initiator, &response).unwrap();
        assert_eq!([ours.send, ours.receive], [theirs.receive, theirs.send]);
        assert_eq!([ours.payload, theirs.payload], [6, 5]);
        let hex = |bytes: [u8; 32]| bytes.map(|byte| format!("{byte:02x}")).concat();
        assert_eq!(
            hex(ours.hash),
            "6ac92a7e9705cff3d9e21ab65961f42315a6a7e6f6792808e1861b481a085859"
        );
        assert_eq!(
            hex(ours.send),
            "c833bddf27cd918fb46e2b1d448770d7126c0a0b56616f8ca6915867ee3dc463"
        );
    }

    #[test]
    fn other_keys_and_changed_messages_are_refused() {
        assert!(Pair::new(&key(1), [0; 32]).is_none());
        let initiator = pair(1, 2).initiate(key(3), 0).unwrap();
        assert!(pair(2, 9).respond(&initiator.message, &key(4), 0).is_none());
        let (response, _) = pair(2, 1).respond(&initiator.message, &key(4), 0).unwrap();
        for at in 0..response.len() {
            let mut changed = response;
            changed[at] ^= 1;
            assert!(pair(1, 2).finish(&initiator, &changed).is_none());
        }
    }
}
