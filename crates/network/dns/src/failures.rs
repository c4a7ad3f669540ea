//! Lookups that have failed, over all resolvers of this process. They are only kept while somebody fetches them.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::wire;

/// The room for lookups that all sandboxes share between two calls of [`take_failures`].
const MAX_KEPT: usize = 512;
/// A sandbox can have this many lookups kept, even if others have used up the shared room.
const RESERVED: usize = 16;
/// How long after such a call lookups are kept.
const WANTED_FOR: Duration = Duration::from_secs(5);

/// The identifier of the queries of `pontoon network explain`.
pub const PROBE_ID: u16 = 0x706f;

static KEPT: Mutex<Kept> = Mutex::new(Kept {
    wanted_until: None,
    counts: BTreeMap::new(),
    sizes: BTreeMap::new(),
    lost: 0,
});

#[derive(Default)]
struct Kept {
    wanted_until: Option<Instant>,
    counts: BTreeMap<FailedLookup, u64>,
    /// The number of entries in `counts`, by sandbox.
    sizes: BTreeMap<String, usize>,
    lost: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct FailedLookup {
    /// See [`View::sandbox`](crate::View::sandbox).
    pub sandbox: String,
    pub name: String,
    pub cause: Cause,
    /// The query had [`PROBE_ID`].
    #[serde(default)]
    pub is_probe: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Cause {
    NoAnswer,
    NoSuchName,
    /// The sandbox's [gate](crate::Gate) has refused the name.
    Forbidden,
    /// The gate would have refused it, but only reports.
    Audited,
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

    fn add(&mut self, lookup: FailedLookup) {
        let size = self.sizes.entry(lookup.sandbox.clone()).or_default();
        if let Some(count) = self.counts.get_mut(&lookup) {
            *count += 1;
        } else if self.counts.len() < MAX_KEPT || *size < RESERVED {
            *size += 1;
            self.counts.insert(lookup, 1);
        } else {
            self.lost += 1;
        }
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
    KEPT.lock().take(Instant::now())
}

pub(crate) fn note(sandbox: &str, reply: &[u8]) {
    let cause = match reply.get(3).map(|flags| flags & 0xf) {
        Some(2) => Cause::NoAnswer,
        Some(3) => Cause::NoSuchName,
        _ => return,
    };
    keep(sandbox, cause, reply, || wire::question_name(reply));
}

pub(crate) fn note_forbidden(sandbox: &str, query: &[u8], name: &str, is_refused: bool) {
    let cause = if is_refused {
        Cause::Forbidden
    } else {
        Cause::Audited
    };
    keep(sandbox, cause, query, || Some(name.to_owned()));
}

fn keep(sandbox: &str, cause: Cause, message: &[u8], name: impl FnOnce() -> Option<String>) {
    let mut kept = KEPT.lock();
    let is_wanted = kept.is_wanted(Instant::now());
    let Some(name) = is_wanted.then(name).flatten() else {
        return;
    };
    let lookup = FailedLookup {
        sandbox: sandbox.into(),
        name,
        cause,
        is_probe: message.starts_with(&PROBE_ID.to_be_bytes()),
    };
    kept.add(lookup);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_sandbox_does_not_hide_the_failures_of_another() {
        let mut kept = Kept::default();
        for (sandbox, names) in [("noisy", MAX_KEPT + 5), ("quiet", 1)] {
            for name in 0..names {
                kept.add(FailedLookup {
                    sandbox: sandbox.into(),
                    name: name.to_string(),
                    cause: Cause::Forbidden,
                    is_probe: false,
                });
            }
        }
        assert!(kept.counts.keys().any(|lookup| lookup.sandbox == "quiet"));
        assert_eq!(kept.lost, 5);
    }

    #[test]
    fn old_failures_are_not_reported() {
        let (mut kept, mut now) = (Kept::default(), Instant::now());
        kept.take(now);
        for (pause, reported) in [(1, 1), (60, 0), (1, 1)] {
            let lookup = FailedLookup {
                sandbox: "web".into(),
                name: "db".into(),
                cause: Cause::NoSuchName,
                is_probe: false,
            };
            kept.counts.insert(lookup, 1);
            now += Duration::from_secs(pause);
            assert_eq!(kept.take(now).lookups.len(), reported);
        }
    }
}
