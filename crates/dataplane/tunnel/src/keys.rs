//! Chooses the key for packets to a peer.
//!
//! Two hosts never get or drop a key at the same moment. So each ping is sent under all keys, the
//! peer answers under each one that it has, and packets use the best key that got an answer.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use anyhow::Result;

use crate::config::{Association, KeyKind, KeyUse};
use crate::endpoints::DEAD_AFTER;
use crate::esp::Esp;

pub struct Keys {
    /// The best comes first.
    keys: Vec<Key>,
    /// Positions of the chosen keys; past the end if there is none.
    for_data: AtomicUsize,
    for_control: AtomicUsize,
}

struct Key {
    kind: KeyKind,
    association: Association,
    sealer: Esp,
    probe: Arc<Mutex<Probe>>,
}

#[derive(Default)]
struct Probe {
    /// The number of the last ping that the peer answered under this key, and when.
    answered: Option<(u64, Instant)>,
    /// The peer has sent a ping under this key.
    pinged: bool,
}

impl Key {
    fn probe(&self) -> MutexGuard<'_, Probe> {
        self.probe.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn answered(&self) -> Option<Instant> {
        self.probe().answered.map(|(_, at)| at)
    }

    fn is_alive(&self, now: Instant) -> bool {
        self.answered().is_some_and(|at| now < at + DEAD_AFTER)
    }
}

impl Keys {
    /// Keeps what is known about keys that are also among the `former` ones.
    pub fn new(keys: &[(KeyKind, Association)], former: Option<&Self>) -> Result<Self> {
        let former = former.map_or(&[][..], |former| &former.keys);
        let keys = keys.iter().map(|(kind, association)| {
            let same = former.iter().find(|key| key.association == *association);
            Ok(Key {
                kind: *kind,
                association: association.clone(),
                sealer: Esp::of_kind(association, *kind)?,
                probe: same.map_or_else(Arc::default, |key| key.probe.clone()),
            })
        });
        let keys = Self {
            keys: keys.collect::<Result<_>>()?,
            for_data: usize::MAX.into(),
            for_control: usize::MAX.into(),
        };
        keys.choose(Instant::now());
        Ok(keys)
    }

    /// Whether there is a key that `former` lacks.
    pub fn has_more_than(&self, former: &Self) -> bool {
        let is_old = |key: &Key| {
            let mut former = former.keys.iter();
            former.any(|old| old.association == key.association)
        };
        !self.keys.iter().all(is_old)
    }

    pub fn all(&self) -> impl Iterator<Item = &Esp> {
        self.keys.iter().map(|key| &key.sealer)
    }

    pub fn get(&self, position: usize) -> Option<&Esp> {
        self.keys.get(position).map(|key| &key.sealer)
    }

    /// The key for a packet. `is_control`: it belongs to a TLS connection between the daemons.
    pub fn chosen(&self, is_control: bool) -> Option<&Esp> {
        let chosen = if is_control {
            &self.for_control
        } else {
            &self.for_data
        };
        self.get(chosen.load(Ordering::Relaxed))
    }

    /// Notes a ping of the peer. Returns whether it is the first one under this key.
    pub fn handle_ping(&self, position: usize) -> bool {
        let key = self.keys.get(position);
        key.is_some_and(|key| !std::mem::replace(&mut key.probe().pinged, true))
    }

    /// Notes the answer to a ping. A replayed answer changes nothing.
    pub fn handle_answer(&self, now: Instant, position: usize, ping: u64) {
        if let Some(key) = self.keys.get(position) {
            let mut probe = key.probe();
            if probe.answered.is_none_or(|(last, _)| ping > last) {
                probe.answered = Some((ping, now));
            }
        }
        self.choose(now);
    }

    pub fn choose(&self, now: Instant) {
        let keys = || self.keys.iter().enumerate();
        let for_data = || keys().filter(|(_, key)| key.kind != KeyKind::Bootstrap);
        let answered_last = || {
            let answered = for_data().filter_map(|(at, key)| Some((key.answered()?, at)));
            answered.max().map(|(_, at)| at)
        };
        // A peer with nothing but a shared key has it from the start.
        let only = matches!(&self.keys[..], [key] if key.kind == KeyKind::Shared).then_some(0);
        let alive = for_data().find(|(_, key)| key.is_alive(now));
        let data = alive.map(|(at, _)| at).or_else(answered_last).or(only);
        // After a reboot, the peer has the bootstrap key only, and needs a connection at once.
        let bootstrap = keys().find(|(_, key)| key.kind == KeyKind::Bootstrap && key.is_alive(now));
        let control = bootstrap.map(|(at, _)| at).or(data);
        for (chosen, position) in [(&self.for_data, data), (&self.for_control, control)] {
            chosen.store(position.unwrap_or(usize::MAX), Ordering::Relaxed);
        }
    }

    pub fn status(&self, now: Instant) -> Option<KeyUse> {
        let position = self.for_data.load(Ordering::Relaxed);
        let is_answered = self.keys.get(position)?.is_alive(now);
        Some(KeyUse {
            position,
            is_answered,
        })
    }
}
