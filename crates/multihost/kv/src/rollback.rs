//! Keeps a store that was restored from a backup from taking back what a watch has reported.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::{Instant, sleep_until};

use crate::{Entry, Event};

/// How long the owners of keys may take to write them back.
const WRITE_BACK: Duration = Duration::from_secs(5);

/// Filters a watch's events. If keys are missing or older after an interruption, that is reported only if it stays so.
#[derive(Default)]
pub struct RollbackFilter {
    stored: BTreeMap<String, Entry>,
    doubt: Option<Doubt>,
}

struct Doubt {
    until: Instant,
    /// The keys as they were when it began.
    former: BTreeMap<String, Entry>,
}

impl RollbackFilter {
    /// Returns the events to act on now.
    pub fn pass(&mut self, event: Event) -> Vec<Event> {
        let entries = match &event {
            Event::Put(entry) => {
                self.stored.insert(entry.key.clone(), entry.clone());
                std::slice::from_ref(entry)
            }
            Event::Deleted(key) => {
                self.stored.remove(key);
                &[]
            }
            Event::Complete(entries) => {
                self.replace(entries);
                entries
            }
        };
        // Single events may be old, too: a server answers while it replays its log.
        let Some(Doubt { former, .. }) = &self.doubt else {
            return vec![event];
        };
        let is_newer = |new: &&Entry| {
            former
                .get(&new.key)
                .is_none_or(|old| new.version > old.version)
        };
        entries
            .iter()
            .filter(is_newer)
            .cloned()
            .map(Event::Put)
            .collect()
    }

    fn replace(&mut self, entries: &[Entry]) {
        let present = entries
            .iter()
            .map(|entry| (entry.key.clone(), entry.clone()));
        let former = std::mem::replace(&mut self.stored, present.collect());
        let is_kept = |old: &Entry| {
            self.stored
                .get(&old.key)
                .is_some_and(|new| new.version >= old.version)
        };
        let until = Instant::now() + WRITE_BACK;
        match &mut self.doubt {
            Some(doubt) => doubt.until = until,
            None if former.values().all(is_kept) => {}
            None => self.doubt = Some(Doubt { until, former }),
        }
    }

    /// Returns all keys once a doubt is over. Can be cancelled.
    pub async fn settled(&mut self) -> Vec<Event> {
        match &self.doubt {
            Some(doubt) => sleep_until(doubt.until).await,
            None => std::future::pending().await,
        }
        self.doubt = None;
        vec![Event::Complete(self.stored.values().cloned().collect())]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(key: &str, version: u64) -> Entry {
        Entry {
            key: key.into(),
            value: Vec::new(),
            version,
            lease: None,
        }
    }

    #[tokio::test(start_paused = true)]
    async fn only_what_nobody_writes_back_is_reported_as_gone() {
        let mut filter = RollbackFilter::default();
        let first = Event::Complete(vec![entry("back", 7), entry("gone", 8), entry("older", 9)]);
        assert_eq!(filter.pass(first.clone()), std::slice::from_ref(&first));
        assert_eq!(filter.pass(first.clone()), [first], "a mere interruption");
        let restored = Event::Complete(vec![entry("new", 1), entry("older", 2)]);
        assert_eq!(filter.pass(restored), [Event::Put(entry("new", 1))]);
        assert_eq!(filter.pass(Event::Put(entry("back", 3))), []);
        assert_eq!(filter.pass(Event::Deleted("gone".into())), []);
        let settled = vec![entry("back", 3), entry("new", 1), entry("older", 2)];
        assert_eq!(filter.settled().await, [Event::Complete(settled)]);
    }
}
