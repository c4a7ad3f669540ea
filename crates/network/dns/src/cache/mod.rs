//! Caches replies of upstreams for as long as their TTLs allow.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use parking_lot::{Mutex, MutexGuard};

use crate::upstream::Upstream;
use crate::wire::{self, Lifetime, Query};

/// Maximum size of a generation in bytes. A cache has two.
const GENERATION: usize = 1 << 20;
/// Approximate memory that an entry uses besides the bytes of question and reply.
const OVERHEAD: usize = 160;
/// Larger replies are not cached: they would displace too many others.
const MAX_ENTRY: usize = GENERATION / 16;

/// Replies by question, for one list of servers that are asked from one namespace.
///
/// The size is limited: an entry that is used moves to the young generation. When that is full, it becomes the old
/// generation, and the previous old one is dropped.
#[derive(Debug, Default)]
pub struct Cache(Mutex<Generations>);

#[derive(Debug, Default)]
struct Generations {
    young: Generation,
    old: Generation,
}

#[derive(Debug, Default)]
struct Generation {
    entries: HashMap<Box<[u8]>, Entry>,
    bytes: usize,
}

#[derive(Debug)]
struct Entry {
    reply: Box<[u8]>,
    /// Offsets of the TTLs in `reply`.
    ttls_at: Box<[u16]>,
    stored_at: Instant,
    expires_at: Instant,
}

impl Cache {
    /// Writes the cached response to `query` into `out`. Returns false if there is none. `question` is the query as
    /// rewritten by [`Query::write_forwarded`].
    pub(crate) fn answer(
        &self,
        now: Instant,
        question: &[u8],
        query: &Query<'_>,
        limit: usize,
        out: &mut Vec<u8>,
    ) -> bool {
        let mut generations = self.lock();
        let Some(entry) = generations.get(now, question) else {
            return false;
        };
        if wire::write_reply(&entry.reply, query, limit, out) {
            let age = now.saturating_duration_since(entry.stored_at).as_secs() as u32;
            for at in &entry.ttls_at {
                wire::age_ttl(out, usize::from(*at), age);
            }
        }
        true
    }

    /// Stores a reply to `question`, if it may be cached.
    pub(crate) fn insert(&self, now: Instant, question: &[u8], reply: &[u8]) {
        if question.len() + reply.len() > MAX_ENTRY {
            return;
        }
        if let Some(lifetime) = Lifetime::of(reply) {
            let entry = Entry {
                reply: reply.into(),
                ttls_at: lifetime.ttls_at.into(),
                stored_at: now,
                expires_at: now + Duration::from_secs(lifetime.ttl.into()),
            };
            self.lock().put(question.into(), entry);
        }
    }

    fn lock(&self) -> MutexGuard<'_, Generations> {
        self.0.lock()
    }
}

impl Generations {
    fn get(&mut self, now: Instant, question: &[u8]) -> Option<&Entry> {
        if let Some((question, entry)) = self.old.take(question) {
            self.put(question, entry);
        }
        let entry = self.young.entries.get(question);
        // `put` may just have turned the young generation into the old one.
        let entry = entry.or_else(|| self.old.entries.get(question));
        entry.filter(|entry| now < entry.expires_at)
    }

    fn put(&mut self, question: Box<[u8]>, entry: Entry) {
        self.old.take(&question);
        self.young.take(&question);
        self.young.bytes += entry.size(&question);
        self.young.entries.insert(question, entry);
        if self.young.bytes > GENERATION {
            self.old = std::mem::take(&mut self.young);
        }
    }
}

impl Generation {
    fn take(&mut self, question: &[u8]) -> Option<(Box<[u8]>, Entry)> {
        let (question, entry) = self.entries.remove_entry(question)?;
        self.bytes -= entry.size(&question);
        Some((question, entry))
    }
}

impl Entry {
    fn size(&self, question: &[u8]) -> usize {
        OVERHEAD + question.len() + self.reply.len() + 2 * self.ttls_at.len()
    }
}

/// The caches of servers that are asked from the host's namespace. Sandboxes with the same servers share one.
#[derive(Debug, Default)]
pub struct Caches(Mutex<BTreeMap<Vec<Upstream>, Weak<Cache>>>);

impl Caches {
    /// Returns the cache for these servers. It is dropped with its last user.
    pub fn get(&self, servers: &[Upstream]) -> Arc<Cache> {
        let mut caches = self.0.lock();
        if let Some(cache) = caches.get(servers).and_then(Weak::upgrade) {
            return cache;
        }
        caches.retain(|_, cache| cache.strong_count() > 0);
        let cache = Arc::<Cache>::default();
        caches.insert(servers.to_vec(), Arc::downgrade(&cache));
        cache
    }
}

#[cfg(test)]
mod tests;
