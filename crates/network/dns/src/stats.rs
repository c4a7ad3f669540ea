//! Counters over all resolvers of this process. They are updated once for each batch of replies.

use std::sync::atomic::{AtomicU64, Ordering};

use serde::{Deserialize, Serialize};

static REPLIES: AtomicU64 = AtomicU64::new(0);
static FAILURES: AtomicU64 = AtomicU64::new(0);

const SERVFAIL: u8 = 2;

#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct Stats {
    /// Queries that were answered, failures included.
    pub replies: u64,
    /// Queries that no upstream answered (SERVFAIL).
    pub failures: u64,
}

pub fn stats() -> Stats {
    Stats {
        replies: REPLIES.load(Ordering::Relaxed),
        failures: FAILURES.load(Ordering::Relaxed),
    }
}

pub(crate) fn count<'a>(replies: impl ExactSizeIterator<Item = &'a [u8]>) {
    REPLIES.fetch_add(replies.len() as u64, Ordering::Relaxed);
    let has_failed = |reply: &&[u8]| reply.get(3).is_some_and(|flags| flags & 0xf == SERVFAIL);
    match replies.filter(has_failed).count() {
        0 => {}
        failures => drop(FAILURES.fetch_add(failures as u64, Ordering::Relaxed)),
    }
}
