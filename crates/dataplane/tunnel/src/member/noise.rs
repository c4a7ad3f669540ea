//! The handshake `Noise_KK_25519_AESGCM_SHA256` of the Noise Protocol Framework.
//!
//! ```text
//!   -> e, es, ss
//!   <- e, ee, se
//! ```
//!
//! Both sides know each other's static key beforehand. The payload of each message is one byte.

use aws_lc_rs::hmac;
use snow::{Builder, HandshakeState};
use zeroize::Zeroizing;

use super::primitives::Primitives;
use crate::cipher::TAG;
use crate::host_key::{HostKey, PublicKey};

const NAME: &str = "Noise_KK_25519_AESGCM_SHA256";
/// The prologue in a swarm. A mesh has a secret in its place.
pub const SWARM: &[u8] = b"pontoon swarm 1";
const LEN: usize = 32 + 1 + TAG;

/// An ephemeral public key, and the encrypted payload.
pub type Handshake = [u8; LEN];

/// The static keys of two nodes.
pub struct Pair {
    own: HostKey,
    other: PublicKey,
    prologue: Zeroizing<Vec<u8>>,
}

/// The result of a handshake.
pub struct Agreed {
    pub send: Zeroizing<[u8; 32]>,
    pub receive: Zeroizing<[u8; 32]>,
    /// The same on both sides, and not secret.
    pub hash: [u8; 32],
    /// The other side's payload.
    pub payload: u8,
}

/// A handshake that waits for its response.
pub struct Initiator {
    ephemeral: HostKey,
    payload: u8,
    pub message: Handshake,
}

impl Pair {
    pub fn new(own: &HostKey, other: PublicKey, prologue: &[u8]) -> Self {
        Self {
            own: own.clone(),
            other,
            prologue: prologue.to_vec().into(),
        }
    }

    /// Derives a lasting secret of the two nodes. Returns `None` if the other key is unusable.
    pub fn derive(&self, purpose: &[u8]) -> Option<[u8; 32]> {
        let mac =
            |key: &[u8], data: &[u8]| hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key), data);
        let extracted = mac(&self.prologue, &*self.own.agree(&self.other).ok()?);
        mac(extracted.as_ref(), purpose).as_ref().try_into().ok()
    }

    pub fn initiate(&self, ephemeral: HostKey, payload: u8) -> Option<Initiator> {
        let mut state = self.builder(&ephemeral).ok()?.build_initiator().ok()?;
        Some(Initiator {
            message: write(&mut state, payload)?,
            ephemeral,
            payload,
        })
    }

    pub fn respond(
        &self,
        initiation: &Handshake,
        ephemeral: &HostKey,
        payload: u8,
    ) -> Option<(Handshake, Agreed)> {
        let mut state = self.builder(ephemeral).ok()?.build_responder().ok()?;
        let received = read(&mut state, initiation)?;
        let response = write(&mut state, payload)?;
        Some((response, split(&mut state, received)?))
    }

    /// Computes the first message again, because `snow` would not erase a state that had waited on the heap.
    pub fn finish(&self, initiator: &Initiator, response: &Handshake) -> Option<Agreed> {
        let mut state = self
            .builder(&initiator.ephemeral)
            .ok()?
            .build_initiator()
            .ok()?;
        write(&mut state, initiator.payload)?;
        let received = read(&mut state, response)?;
        split(&mut state, received)
    }

    fn builder(&self, ephemeral: &HostKey) -> Result<Builder<'_>, snow::Error> {
        Builder::with_resolver(NAME.parse()?, Box::new(Primitives(ephemeral.clone())))
            .prologue(&self.prologue)?
            .local_private_key(&self.own.0)?
            .remote_public_key(&self.other)
    }
}

fn write(state: &mut HandshakeState, payload: u8) -> Option<Handshake> {
    let mut message = [0; LEN];
    let len = state.write_message(&[payload], &mut message).ok()?;
    (len == LEN).then_some(message)
}

fn read(state: &mut HandshakeState, message: &Handshake) -> Option<u8> {
    let mut payload = [0];
    state.read_message(message, &mut payload).ok()?;
    Some(payload[0])
}

/// Packets are ESP, so they need the keys themselves in place of Noise's transport messages.
fn split(state: &mut HandshakeState, payload: u8) -> Option<Agreed> {
    let (mut send, mut receive) = state.dangerously_get_raw_split();
    if !state.is_initiator() {
        std::mem::swap(&mut send, &mut receive);
    }
    Some(Agreed {
        send: send.into(),
        receive: receive.into(),
        hash: state.get_handshake_hash().try_into().ok()?,
        payload,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(byte: u8) -> HostKey {
        [byte; 32].into()
    }

    fn pair(own: u8, other: u8) -> Pair {
        Pair::new(&key(own), key(other).public().unwrap(), SWARM)
    }

    /// The expected values are computed by Python's package `noiseprotocol`.
    #[test]
    fn handshake_agrees_with_another_implementation() {
        let initiator = pair(1, 2).initiate(key(3), 5).unwrap();
        let (response, theirs) = pair(2, 1).respond(&initiator.message, &key(4), 6).unwrap();
        let ours = pair(1, 2).finish(&initiator, &response).unwrap();
        assert_eq!([*ours.send, *ours.receive], [*theirs.receive, *theirs.send]);
        assert_eq!([ours.payload, theirs.payload], [6, 5]);
        let hex = |bytes: [u8; 32]| bytes.map(|byte| format!("{byte:02x}")).concat();
        assert_eq!(
            hex(ours.hash),
            "6ac92a7e9705cff3d9e21ab65961f42315a6a7e6f6792808e1861b481a085859"
        );
        assert_eq!(
            hex(*ours.send),
            "c833bddf27cd918fb46e2b1d448770d7126c0a0b56616f8ca6915867ee3dc463"
        );
    }

    #[test]
    fn other_keys_and_changed_messages_are_refused() {
        assert!(Pair::new(&key(1), [0; 32], SWARM).derive(b"").is_none());
        let initiator = pair(1, 2).initiate(key(3), 0).unwrap();
        assert!(pair(2, 9).respond(&initiator.message, &key(4), 0).is_none());
        let of_mesh = Pair::new(&key(2), key(1).public().unwrap(), b"password");
        assert!(of_mesh.respond(&initiator.message, &key(4), 0).is_none());
        assert_ne!(of_mesh.derive(b""), pair(2, 1).derive(b""));
        let (response, _) = pair(2, 1).respond(&initiator.message, &key(4), 0).unwrap();
        for at in 0..response.len() {
            let mut changed = response;
            changed[at] ^= 1;
            assert!(pair(1, 2).finish(&initiator, &changed).is_none());
        }
    }
}
