//! Lookups that have failed, over all resolvers of this process. They are only kept while somebody fetches them.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use crate::wire;

/// The most lookups that are kept between two calls of [`take_failures`].
const MAX_KEPT: usize = 512;
/// How long after such a call lookups are kept.
const WANTED_FOR: Duration = Duration::from_secs(5);

static KEPT: Mutex<Kept> = Mutex::new(Kept {
    wanted_until: None,
    counts: BTreeMap::new(),
    lost: 0,
});

#[derive(Default)]
struct Kept {
    wanted_until: Option<Instant>,
    counts: BTreeMap<FailedLookup, u64>,
    lost: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct FailedLookup {
    /// See [`View::sandbox`](crate::View::sandbox).
    pub sandbox: String,
    pub name: String,
    pub reason: String,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Failures {
    /// With the number of queries.
    pub lookups: Vec<(FailedLookup, u64)>,
    /// Queries for which there was no room.
    pub lost: u64,
}

/// Returns the lookups over UDP that have failed since the last call.
pub fn take_failures() -> Failures {
    let next = Kept {
        wanted_until: Some(Instant::now() + WANTED_FOR),
        ..Kept::default()
    };
    let kept = std::mem::replace(
        &mut *KEPT.lock().unwrap_or_else(PoisonError::into_inner),
        next,
    );
    Failures {
        lookups: kept.counts.into_iter().collect(),
        lost: kept.lost,
    }
}

pub(crate) fn note(sandbox: &str, reply: &[u8]) {
    let reason = match reply.get(3).map(|flags| flags & 0xf) {
        Some(2) => "no name server answered",
        Some(3) => "no such name",
        Some(5) => "the name server refused",
        _ => return,
    };
    let mut kept = KEPT.lock().unwrap_or_else(PoisonError::into_inner);
    let is_wanted = kept
        .wanted_until
        .is_some_and(|until| Instant::now() < until);
    let Some(name) = is_wanted.then(|| wire::question_name(reply)).flatten() else {
        return;
    };
    let lookup = FailedLookup {
        sandbox: sandbox.into(),
        name,
        reason: reason.into(),
    };
    if kept.counts.len() < MAX_KEPT || kept.counts.contains_key(&lookup) {
        *kept.counts.entry(lookup).or_default() += 1;
    } else {
        kept.lost += 1;
    }
}
