//! The session keys shared with one node: a core without I/O.
//!
//! As in WireGuard, the initiator sends under a new key at once, and the responder only after it
//! has received under it. Former keys decrypt until they expire, so a rotation loses nothing. If
//! both sides initiate at once, both sessions are valid. A packet names the slot in which its
//! receiver keeps the key.

use std::net::Ipv4Addr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use zeroize::Zeroize as _;

use super::noise::{Agreed, Handshake, Initiator, Pair};
use crate::config::{Association, KeyKind};
use crate::esp::{Esp, SLOTS};
use crate::host_key::HostKey;

const ROTATE_AFTER: Duration = Duration::from_secs(120);
/// The node with the higher address waits so much longer, so that usually only one initiates.
const DEFERENCE: Duration = Duration::from_secs(10);
const SEND_FOR: Duration = Duration::from_secs(165);
const ERASE_AFTER: Duration = Duration::from_secs(180);
const ROTATE_AFTER_BYTES: u64 = 64 << 30;
/// Below the limit that TLS 1.3 sets for one AES-GCM key (RFC 8446, 5.5).
const MAX_BYTES: u64 = 256 << 30;
/// How long a session still encrypts after a static key has changed.
const OUTDATED_FOR: Duration = Duration::from_secs(10);
/// How long the same initiation is repeated.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a responder waits for the first packet before it initiates itself.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(1);
/// Limits the key agreements that a peer can cause.
const RESPOND_EVERY: Duration = Duration::from_millis(50);

/// AES-128-GCM keys for both directions.
pub struct Ciphers {
    pub sealer: Esp,
    pub opener: Esp,
}

impl Ciphers {
    pub fn new(
        kind: KeyKind,
        [own, peer]: [Ipv4Addr; 2],
        [send, receive]: [[u8; 32]; 2],
    ) -> Option<Self> {
        let key =
            |from, to, secret| Esp::of_kind(&Association::in_swarm(from, to, secret), kind).ok();
        Some(Self {
            sealer: key(own, peer, send)?,
            opener: key(peer, own, receive)?,
        })
    }
}

pub struct Session {
    pub ciphers: Ciphers,
    pub terms: Terms,
    pub created: Instant,
    sent_bytes: AtomicU64,
}

impl Session {
    pub fn count_sent(&self, bytes: usize) {
        self.sent_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    fn is_past(&self, now: Instant, age: Duration, bytes: u64) -> bool {
        now >= self.created + age || self.sent_bytes.load(Ordering::Relaxed) >= bytes
    }
}

#[derive(Clone, Serialize, Deserialize)]
pub struct Terms {
    /// The same on both sides, and never zero.
    pub id: u32,
    pub peer_slot: u8,
    slot: u8,
    secrets: [[u8; 32]; 2],
}

impl Drop for Terms {
    fn drop(&mut self) {
        self.secrets.zeroize();
    }
}

/// The sessions with their ages, for the process that replaces this one.
#[derive(Serialize, Deserialize)]
pub struct Saved {
    sessions: Vec<(Terms, Duration)>,
    current: u32,
    last_slot: u8,
}

struct Responded {
    initiation: Handshake,
    /// The number of the packet with the initiation.
    number: u64,
    response: Handshake,
    at: Instant,
}

pub struct Sessions {
    /// The virtual addresses of this node and of the peer.
    addresses: [Ipv4Addr; 2],
    slots: [Option<Arc<Session>>; SLOTS as usize],
    last_slot: u8,
    current: Option<Arc<Session>>,
    /// The id of the session under which the initiator has not sent yet.
    unconfirmed: Option<u32>,
    initiated: Option<(Box<Initiator>, u8, Instant)>,
    responded: Option<Box<Responded>>,
    /// When the last initiation was examined, whether it was valid or not.
    examined: Option<Instant>,
    /// The sessions are from before a change of a static key, and have yet to be shortened.
    is_outdated: bool,
}

impl Sessions {
    pub fn new(addresses: [Ipv4Addr; 2]) -> Self {
        Self {
            addresses,
            slots: Default::default(),
            last_slot: 0,
            current: None,
            unconfirmed: None,
            initiated: None,
            responded: None,
            examined: None,
            is_outdated: false,
        }
    }

    /// The session that encrypts.
    pub fn current(&self) -> Option<&Arc<Session>> {
        self.current.as_ref()
    }

    /// Zero if there is no session.
    pub fn current_id(&self) -> u32 {
        self.current().map_or(0, |session| session.terms.id)
    }

    /// Returns a session that decrypts, and whether it waits for [`Self::confirm`].
    pub fn in_slot(&self, slot: u8) -> Option<(Arc<Session>, bool)> {
        let session = self.slots.get(usize::from(slot))?.as_ref()?;
        Some((session.clone(), self.unconfirmed == Some(session.terms.id)))
    }

    pub fn find(&self, id: u32) -> Option<&Arc<Session>> {
        self.slots
            .iter()
            .flatten()
            .find(|session| session.terms.id == id)
    }

    /// Handles the first authentic packet of a session that the peer has initiated.
    pub fn confirm(&mut self, id: u32) {
        if self.unconfirmed.take_if(|waiting| *waiting == id).is_some() {
            self.current = self.find(id).cloned();
        }
    }

    /// Stops sending under a session that the peer has lost.
    pub fn handle_unknown(&mut self, id: u32) {
        self.current.take_if(|session| session.terms.id == id);
    }

    pub fn clear(&mut self) {
        *self = Self::new(self.addresses);
    }

    /// Copies the sessions, which then end soon.
    pub fn outdated(&self) -> Self {
        Self {
            slots: self.slots.clone(),
            last_slot: self.last_slot,
            current: self.current.clone(),
            is_outdated: true,
            ..Self::new(self.addresses)
        }
    }

    pub fn handle_timeout(&mut self, now: Instant) {
        if std::mem::take(&mut self.is_outdated) {
            let mut saved = self.save(now);
            for (_, age) in &mut saved.sessions {
                *age = (SEND_FOR - OUTDATED_FOR).max(*age);
            }
            self.restore(now, &saved);
        }
        self.current
            .take_if(|session| session.is_past(now, SEND_FOR, MAX_BYTES));
        for slot in &mut self.slots {
            slot.take_if(|session| now >= session.created + ERASE_AFTER);
        }
        self.initiated
            .take_if(|(_, _, at)| now >= *at + HANDSHAKE_TIMEOUT);
        self.responded
            .take_if(|last| now >= last.at + 2 * HANDSHAKE_TIMEOUT);
    }

    /// Whether a node that has packets to send should initiate.
    pub fn is_due(&self, now: Instant) -> bool {
        let unconfirmed = self.unconfirmed.and_then(|id| self.find(id));
        if unconfirmed.is_some_and(|session| now < session.created + CONFIRMATION_TIMEOUT) {
            return false;
        }
        let [own, peer] = self.addresses;
        let age = ROTATE_AFTER + DEFERENCE * u32::from(own > peer);
        self.current()
            .is_none_or(|session| session.is_past(now, age, ROTATE_AFTER_BYTES))
    }

    /// Begins a handshake, or repeats the one that is under way.
    pub fn initiate(&mut self, now: Instant, pair: &Pair, ephemeral: HostKey) -> Option<Handshake> {
        if self.initiated.is_none() {
            let slot = self.next_slot();
            self.initiated = Some((Box::new(pair.initiate(ephemeral, slot)?), slot, now));
        }
        self.initiated
            .as_ref()
            .map(|(initiator, ..)| initiator.message)
    }

    /// Returns the response. Copies of an initiation, which come on several paths, get the same.
    pub fn handle_initiation(
        &mut self,
        now: Instant,
        pair: &Pair,
        (number, initiation): (u64, Handshake),
        ephemeral: &HostKey,
    ) -> Option<Handshake> {
        if let Some(last) = &self.responded {
            if last.initiation == initiation {
                return Some(last.response);
            }
            if number <= last.number {
                return None;
            }
        }
        if self.examined.is_some_and(|at| now < at + RESPOND_EVERY) {
            return None;
        }
        self.examined = Some(now);
        let slot = self.next_slot();
        let (response, agreed) = pair.respond(&initiation, ephemeral, slot)?;
        self.unconfirmed = Some(self.insert(terms(&agreed, slot)?, now)?.terms.id);
        self.responded = Some(Box::new(Responded {
            initiation,
            number,
            response,
            at: now,
        }));
        Some(response)
    }

    /// Returns the new session.
    pub fn handle_response(&mut self, pair: &Pair, response: &Handshake) -> Option<Arc<Session>> {
        let (initiator, slot, began) = self.initiated.as_ref()?;
        let agreed = pair.finish(initiator, response)?;
        self.current = Some(self.insert(terms(&agreed, *slot)?, *began)?);
        self.initiated = None;
        self.current.clone()
    }

    fn next_slot(&mut self) -> u8 {
        let in_use = self.current().map(|session| session.terms.slot);
        self.last_slot = (self.last_slot + 1) % SLOTS;
        if in_use == Some(self.last_slot) {
            self.last_slot = (self.last_slot + 1) % SLOTS;
        }
        self.last_slot
    }

    fn insert(&mut self, terms: Terms, created: Instant) -> Option<Arc<Session>> {
        let ciphers = Ciphers::new(KeyKind::Session, self.addresses, terms.secrets)?;
        let slot = self.slots.get_mut(usize::from(terms.slot))?;
        *slot = Some(Arc::new(Session {
            ciphers,
            terms,
            created,
            sent_bytes: AtomicU64::new(0),
        }));
        slot.clone()
    }

    pub fn save(&self, now: Instant) -> Saved {
        let sessions = self.slots.iter().flatten();
        let sessions = sessions.map(|session| (session.terms.clone(), now - session.created));
        Saved {
            sessions: sessions.collect(),
            current: self.current_id(),
            last_slot: self.last_slot,
        }
    }

    pub fn restore(&mut self, now: Instant, saved: &Saved) {
        for (terms, age) in &saved.sessions {
            // A move would leave the secrets behind in the list's memory.
            self.insert(terms.clone(), now.checked_sub(*age).unwrap_or(now));
        }
        self.current = self.find(saved.current).cloned();
        self.last_slot = saved.last_slot % SLOTS;
    }
}

fn terms(agreed: &Agreed, slot: u8) -> Option<Terms> {
    Some(Terms {
        id: u32::from_be_bytes(*agreed.hash.first_chunk()?) | 1,
        peer_slot: agreed.payload % SLOTS,
        slot,
        secrets: [*agreed.send, *agreed.receive],
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_handshake_counts_against_the_limit() {
        let [own, other, ephemeral] = [1, 2, 3].map(|byte| HostKey::from([byte; 32]));
        let ours = Pair::new(&own, other.public().unwrap(), b"");
        let theirs = Pair::new(&other, own.public().unwrap(), b"");
        let valid = theirs.initiate(ephemeral.clone(), 0).unwrap().message;
        let mut sessions = Sessions::new([Ipv4Addr::LOCALHOST; 2]);
        let mut respond = |now, packet| sessions.handle_initiation(now, &ours, packet, &ephemeral);
        let now = Instant::now();
        assert!(respond(now, (1, [9; 49])).is_none());
        assert!(respond(now, (2, valid)).is_none());
        assert!(respond(now + RESPOND_EVERY, (3, valid)).is_some());
    }
}
