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

impl Kept {
    fn is_wanted(&self, now: Instant) -> bool {
        self.wanted_until.is_some_and(|until| now < until)
    }

    fn take(&mut self, now: Instant) -> Failures {
        let next = Self {
            wanted_until: Some(now + WANTED_FOR),
            ..Self::default()
        };
        let kept = std::mem::replace(self, next);
        // Failures carry no timestamp, so the caller would report old ones as new.
        if !kept.is_wanted(now) {
            return Failures::default();
        }
        Failures {
            lookups: kept.counts.into_iter().collect(),
            lost: kept.lost,
        }
    }
}

/// Returns the lookups over UDP that have failed since the last call, if that was a moment ago.
pub fn take_failures() -> Failures {
    KEPT.lock()
        .unwrap_or_else(PoisonError::into_inner)
        .take(Instant::now())
}

pub(crate) fn note(sandbox: &str, reply: &[u8]) {
    let reason = match reply.get(3).map(|flags| flags & 0xf) {
        Some(2) => "no name server answered",
        Some(3) => "no such name",
        Some(5) => "the name server refused",
        _ => return,
    };
    let mut kept = KEPT.lock().unwrap_or_else(PoisonError::into_inner);
    let is_wanted = kept.is_wanted(Instant::now());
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn old_failures_are_not_reported() {
        let (mut kept, mut now) = (Kept::default(), Instant::now());
        kept.take(now);
        for (pause, reported) in [(1, 1), (60, 0), (1, 1)] {
            let lookup = FailedLookup {
                sandbox: "web".into(),
                name: "db".into(),
                reason: "no such name".into(),
            };
            kept.counts.insert(lookup, 1);
            now += Duration::from_secs(pause);
            assert_eq!(kept.take(now).lookups.len(), reported);
        }
    }
}
