//! Internals that the fuzz targets need. Not for other users.

use std::time::{Duration, Instant};

use crate::cache::Cache;
use crate::wire::{self, Query};

/// Whether `reply` answers `query`, which must be a query that [`crate::answer()`] forwards.
pub fn is_reply_to(query: &[u8], reply: &[u8]) -> bool {
    // The resolver reads the addresses of each reply, too.
    std::hint::black_box(wire::Resolution::of(reply));
    wire::is_reply_to(query, reply)
}

/// Returns the response that a client gets if no upstream answers.
pub fn servfail(query: &[u8]) -> Vec<u8> {
    wire::servfail(query)
}

/// Caches `reply` and returns the response to `query` over UDP `seconds` later.
pub fn cached(query: &[u8], reply: &[u8], seconds: u32) -> Option<Vec<u8>> {
    let query = Query::parse(query).ok()?;
    let (mut question, mut out) = (Vec::new(), Vec::new());
    let asked = |question: &[u8]| Some([reply.get(..2)?, question].concat());
    if !query.write_forwarded(&mut question) || !wire::is_reply_to(&asked(&question)?, reply) {
        return None;
    }
    let (cache, now) = (Cache::default(), Instant::now());
    cache.insert(now, &question, reply);
    let later = now + Duration::from_secs(seconds.into());
    let limit = query.udp_limit();
    cache
        .answer(later, &question, &query, limit, &mut out)
        .then_some(out)
}
