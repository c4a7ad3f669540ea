//! The packet keys that this host shares with each other one. No I/O or clock of its own.
//!
//! | key | comes from | carries |
//! |---|---|---|
//! | session | a TLS connection through the tunnel (`rekey`) | everything |
//! | bootstrap | X25519 with the public key in the other's record | those connections |
//!
//! The password is mixed into all, so that a new password ends them all. The tunnel gets all keys
//! and finds out itself which ones the other host has.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use tunnel::{KeyKind, PairKey, PeerStatus};

use crate::address::HostId;
use crate::records::Records;
use crate::secret::{HostKey, PublicKey, Secret};

/// How long older keys are accepted after a newer one works. The other host notices that in less.
const OVERLAP: Duration = Duration::from_secs(10);
/// A session key that gets no answer for so long is one that the other host has lost.
const UNANSWERED: Duration = Duration::from_secs(8);
const MAX_SESSIONS: usize = 4;

#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Keyring {
    /// The public key of the host whose keys these are.
    owner: PublicKey,
    peers: BTreeMap<HostId, PeerKeys>,
}

impl disk::json::Record for Keyring {
    const FORMAT: u32 = 1;
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct PeerKeys {
    /// The newest comes first, in the same order on both hosts.
    sessions: Vec<Session>,
    /// Its public key, and the secret that follows.
    bootstrap: Option<(PublicKey, [u8; 32])>,
    /// Older releases read no file without it.
    uses_password: bool,
    /// The session keys in the tunnel's configuration.
    #[serde(skip)]
    configured: Vec<[u8; 32]>,
    /// The session key that the tunnel encrypts with.
    #[serde(skip)]
    in_use: Option<[u8; 32]>,
    /// It is reachable, but answers under no session key.
    #[serde(skip)]
    lacks_session: bool,
}

#[derive(Clone, Serialize, Deserialize)]
struct Session {
    /// Higher than those of all keys that either host had before.
    generation: u64,
    secret: [u8; 32],
    /// `None` if an earlier daemon made it.
    #[serde(skip)]
    created: Option<Instant>,
    #[serde(skip)]
    first_answer: Option<Instant>,
}

impl Keyring {
    /// Keeps the `stored` keys if they are this host's.
    pub fn new(owner: PublicKey, stored: Option<Self>) -> Self {
        let stored = stored.filter(|stored| stored.owner == owner);
        let peers = stored.unwrap_or_default().peers;
        Self { owner, peers }
    }

    pub fn clear(&mut self) {
        self.peers.clear();
    }

    /// The highest generation of the session keys with a host.
    pub fn generation(&self, host: HostId) -> u64 {
        let newest = self.peers.get(&host).and_then(|keys| keys.sessions.first());
        newest.map_or(0, |session| session.generation)
    }

    /// Adds a session key. `generations` are those that both hosts had when they connected.
    pub fn add(&mut self, now: Instant, host: HostId, generations: [u64; 2], secret: [u8; 32]) {
        let keys = self.peers.entry(host).or_default();
        let sessions = &mut keys.sessions;
        sessions.push(Session {
            generation: generations[0].max(generations[1]).saturating_add(1),
            secret,
            created: Some(now),
            first_answer: None,
        });
        sessions.sort_by_key(|session| Reverse((session.generation, session.secret)));
        let is_idle = |session: &Session| Some(session.secret) != keys.in_use;
        if sessions.len() > MAX_SESSIONS
            && let Some(oldest) = sessions.iter().rposition(is_idle)
        {
            sessions.remove(oldest);
        }
    }

    pub fn needs_session(&self, now: Instant, host: HostId, lifetime: Duration) -> bool {
        let Some(keys) = self.peers.get(&host) else {
            return false;
        };
        let lifetime = if keys.lacks_session {
            lifetime.min(UNANSWERED)
        } else {
            lifetime
        };
        let created = keys.sessions.iter().filter_map(|key| key.created).max();
        created.is_none_or(|created| now >= created + lifetime)
    }

    /// Follows the members and their public keys. Returns the tunnel's keys for each other member.
    pub fn configure(
        &mut self,
        (own, own_key): (HostId, &HostKey),
        password: &Secret,
        records: &Records,
    ) -> BTreeMap<HostId, Vec<PairKey>> {
        let address = |id| {
            let host = records.hosts.get(&id);
            crate::address::address(host.map_or(0, |host| host.number))
        };
        self.peers.retain(|id, _| !records.is_removed(*id));
        let others = records
            .members()
            .filter(|(id, host)| *id != own && host.public_key.is_some());
        let all = others.map(|(id, host)| {
            let keys = self.peers.entry(id).or_default();

            if let Some(public) = host.public_key
                && keys.bootstrap.is_none_or(|(known, _)| known != public)
            {
                keys.bootstrap = own_key.agree(&public).ok().map(|shared| (public, *shared));
            }
            keys.configured = keys.sessions.iter().map(|key| key.secret).collect();
            let pair = |kind, secret: &Secret| {
                let way = |(from, to)| secret.key(&format!("packets from {from} to {to}"));
                PairKey::new(
                    kind,
                    [own, id].map(address),
                    [(own, id), (id, own)].map(way),
                )
            };
            let mixed = |kind, secret: &[u8; 32]| pair(kind, &password.mix(secret));
            let sessions = keys.configured.iter();
            let mut all: Vec<_> = sessions.map(|key| mixed(KeyKind::Session, key)).collect();
            all.extend(
                keys.bootstrap
                    .map(|(_, key)| mixed(KeyKind::Bootstrap, &key)),
            );

            (id, all)
        });
        all.collect()
    }

    /// Notes the tunnel's status for the last configuration, and drops keys that have been replaced.
    pub fn observe(&mut self, now: Instant, host: HostId, status: &PeerStatus) {
        let Some(keys) = self.peers.get_mut(&host) else {
            return;
        };
        let position = status.key.map(|key| key.position);
        keys.in_use = position.and_then(|at| keys.configured.get(at).copied());
        let is_answered = keys.in_use.is_some() && status.key.is_some_and(|key| key.is_answered);
        keys.lacks_session = status.endpoint.is_some() && !is_answered;
        let in_use = |session: &Session| Some(session.secret) == keys.in_use;
        let Some(at) = keys
            .sessions
            .iter()
            .position(in_use)
            .filter(|_| is_answered)
        else {
            return;
        };
        keys.sessions[at].first_answer.get_or_insert(now);
        let is_settled = |key: &Session| key.first_answer.is_some_and(|at| now >= at + OVERLAP);
        if let Some(older) = keys.sessions[at..].iter().position(is_settled) {
            keys.sessions.truncate(at + older + 1);
        }
    }
}

#[cfg(test)]
mod tests {
    use tunnel::KeyUse;

    use super::*;
    use crate::records::Host;

    const IDS: [HostId; 2] = [HostId(1), HostId(2)];
    const LIFETIME: Duration = Duration::from_secs(600);
    use KeyKind::{Bootstrap, Session};

    struct Pair {
        keys: [HostKey; 2],
        rings: [Keyring; 2],
        records: Records,
        password: Secret,
    }

    impl Pair {
        fn new() -> Self {
            let keys = IDS.map(|_| HostKey::generate().unwrap());
            let hosts = IDS.into_iter().zip(&keys).map(|(id, key)| {
                let host = Host {
                    number: id.0 as u16,
                    public_key: key.public().ok(),
                    ..Host::default()
                };
                (id, host)
            });
            let mut records = Records::default();
            records.hosts.extend(hosts);
            Self {
                rings: Default::default(),
                password: Secret::for_test(1),
                keys,
                records,
            }
        }

        fn keys(&mut self, of: usize) -> Vec<PairKey> {
            let own = (IDS[of], &self.keys[of]);
            let mut all = self.rings[of].configure(own, &self.password, &self.records);
            all.remove(&IDS[1 - of]).unwrap()
        }

        fn kinds(&mut self) -> Vec<KeyKind> {
            self.keys(0).iter().map(|key| key.kind).collect()
        }

        /// The tunnel of the first host gets answers under the key at this position.
        fn answers(&mut self, now: Instant, position: usize) {
            self.keys(0);
            let mut status = PeerStatus::new([0; 4].into());
            status.endpoint = Some(([192, 0, 2, 1], 1).into());
            status.key = Some(KeyUse {
                position,
                is_answered: true,
            });
            self.rings[0].observe(now, IDS[1], &status);
        }
    }

    #[test]
    fn hosts_have_the_same_keys_in_the_same_order_and_none_follows_from_the_password() {
        let (mut pair, now) = (Pair::new(), Instant::now());
        // Both connect at once.
        for (ring, secrets) in [(0, [7, 8]), (1, [8, 7])] {
            for secret in secrets {
                pair.rings[ring].add(now, IDS[1 - ring], [0, 0], [secret; 32]);
            }
        }
        assert_eq!(pair.kinds(), [Session, Session, Bootstrap]);
        let ours = pair.keys(0);
        for (ours, theirs) in ours.iter().zip(pair.keys(1)) {
            assert_eq!((&ours.send, &ours.receive), (&theirs.receive, &theirs.send));
            assert_ne!(ours.send.key, ours.receive.key);
        }
        assert!(!ours.contains(&Pair::new().keys(0)[0]));
        pair.password = Secret::for_test(2);
        assert!(pair.keys(0).iter().all(|key| !ours.contains(key)));
    }

    #[test]
    fn session_key_is_replaced_when_it_is_old_and_dropped_when_the_next_one_works() {
        let (mut pair, mut now) = (Pair::new(), Instant::now());
        assert_eq!(pair.kinds(), [Bootstrap]);
        assert!(pair.rings[0].needs_session(now, IDS[1], LIFETIME));
        pair.rings[0].add(now, IDS[1], [0, 0], [9; 32]);
        pair.answers(now, 0);
        let first = pair.keys(0).remove(0);
        assert!(!pair.rings[0].needs_session(now + LIFETIME / 2, IDS[1], LIFETIME));
        now += LIFETIME;
        assert!(pair.rings[0].needs_session(now, IDS[1], LIFETIME));
        // The other host's tunnel gets none of the next keys.
        for generation in 1..9 {
            pair.rings[0].add(now, IDS[1], [generation, 0], [generation as u8; 32]);
            let position = pair.keys(0).iter().position(|key| *key == first);
            now += LIFETIME;
            pair.answers(now, position.unwrap());
        }
        assert_eq!(pair.keys(0).len(), MAX_SESSIONS + 1);
        pair.answers(now, 0);
        assert!(pair.keys(0).contains(&first));
        pair.answers(now + OVERLAP, 0);
        assert_eq!(pair.kinds(), [Session, Bootstrap]);
        assert!(!pair.keys(0).contains(&first));
        // The other host has lost it.
        pair.rings[0].add(now, IDS[1], [20, 0], [20; 32]);
        pair.answers(now, 2);
        assert!(pair.rings[0].needs_session(now + UNANSWERED, IDS[1], LIFETIME));
    }
}
