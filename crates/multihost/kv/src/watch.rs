use std::collections::BTreeMap;
use std::future::{Future, pending};
use std::time::Duration;

use retry::Backoff;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};
use tokio_util::task::AbortOnDropHandle;
use tracing::debug;

use crate::{Entry, Result};

/// Events that wait for a slow caller. More wait in the store.
const BUFFER: usize = 64;

const LONGEST_PAUSE: Duration = Duration::from_secs(5);
const RETRY: Backoff = Backoff::new(Duration::from_millis(100), LONGEST_PAUSE);

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// All keys that there are. Comes first, and again whenever changes may have been missed.
    Complete(Vec<Entry>),
    Put(Entry),
    Deleted(String),
}

/// Follows a part of a store until it is dropped.
pub struct Watch {
    events: mpsc::Receiver<Event>,
    _task: AbortOnDropHandle<()>,
}

impl Watch {
    /// Waits for the next event. While the store is down, there is none.
    pub async fn next(&mut self) -> Event {
        match self.events.recv().await {
            Some(event) => event,
            None => pending().await,
        }
    }

    /// Runs `follow` again and again. It sends the complete list, then changes, and returns when it cannot go on.
    pub(crate) fn start<F>(follow: impl Fn(mpsc::Sender<Event>) -> F + Send + 'static) -> Self
    where
        F: Future<Output = Result<()>> + Send,
    {
        let (sender, events) = mpsc::channel(BUFFER);
        let task = tokio::spawn(async move {
            let mut backoff = RETRY;
            while !sender.is_closed() {
                let started = Instant::now();
                if let Err(error) = follow(sender.clone()).await {
                    debug!(%error, "watch was interrupted: starting again");
                }
                if started.elapsed() > LONGEST_PAUSE {
                    backoff.reset();
                }
                sleep(backoff.pause()).await;
            }
        });
        Self {
            events,
            _task: AbortOnDropHandle::new(task),
        }
    }
}

/// The events that lead from one list to another.
pub(crate) fn changes(before: &[Entry], after: &[Entry]) -> Vec<Event> {
    let by_key = |entries: &[Entry]| -> BTreeMap<_, _> {
        let entries = entries.iter().map(|e| (e.key.clone(), e.clone()));
        entries.collect()
    };
    let (before, after) = (by_key(before), by_key(after));
    let gone = before.keys().filter(|key| !after.contains_key(*key));
    let gone = gone.map(|key| Event::Deleted(key.clone()));
    let put = after
        .iter()
        .filter(|(key, entry)| before.get(*key) != Some(entry));
    gone.chain(put.map(|(_, entry)| Event::Put(entry.clone())))
        .collect()
}
