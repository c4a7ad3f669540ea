//! `docker events`: the last events, and a stream of new ones.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use engine_types::system::{Actor, Event};
use parking_lot::Mutex;
use tokio::sync::broadcast;

/// Number of past events that are kept, as in Docker.
const HISTORY: usize = 256;
/// Memory for past events, in bytes. Each event has its container's labels, which an image can set.
const HISTORY_MEMORY: usize = 32 << 20;

#[derive(Clone)]
pub struct Events(Arc<Shared>);

struct Shared {
    /// Past events, each with the memory that it takes.
    history: Mutex<VecDeque<(Event, usize)>>,
    live: broadcast::Sender<Event>,
    published: AtomicU64,
}

impl Default for Events {
    fn default() -> Self {
        Self::new()
    }
}

impl Events {
    pub fn new() -> Self {
        Self(Arc::new(Shared {
            history: Mutex::new(VecDeque::new()),
            live: broadcast::channel(HISTORY).0,
            published: AtomicU64::new(0),
        }))
    }

    pub fn publish(
        &self,
        kind: &str,
        action: &str,
        id: &str,
        attributes: BTreeMap<String, String>,
        scope: &str,
    ) {
        let now = jiff::Timestamp::now();
        // `status`, `id` and `from` are for clients older than API 1.22. Only events of containers and images have them.
        let legacy = matches!(kind, "container" | "image");
        let legacy_field = |text: &str| {
            if legacy {
                text.to_owned()
            } else {
                String::new()
            }
        };
        let sizes = attributes.iter().map(|(k, v)| 96 + k.len() + v.len());
        let size = 2 * action.len() + sizes.sum::<usize>();
        let event = Event {
            status: legacy_field(action),
            id: legacy_field(id),
            from: legacy_field(attributes.get("image").map_or("", String::as_str)),
            kind: kind.to_owned(),
            action: action.to_owned(),
            actor: Actor {
                id: id.to_owned(),
                attributes,
            },
            scope: scope.to_owned(),
            time: now.as_second(),
            time_nano: i64::try_from(now.as_nanosecond()).unwrap_or(i64::MAX),
        };
        // Hold the lock until the event is sent, so that no subscriber misses it or gets it twice.
        let mut history = self.0.history.lock();
        let mut memory = size + history.iter().map(|(_, size)| size).sum::<usize>();
        while (history.len() == HISTORY || memory > HISTORY_MEMORY)
            && let Some((_, freed)) = history.pop_front()
        {
            memory -= freed;
        }
        history.push_back((event.clone(), size));
        self.0.published.fetch_add(1, Ordering::Relaxed);
        // This fails if nobody listens, which is fine.
        let _ = self.0.live.send(event);
    }

    /// Returns past events (256 at most), and a receiver of the following ones.
    pub fn subscribe(&self) -> (Vec<Event>, broadcast::Receiver<Event>) {
        let history = self.0.history.lock();
        let past = history.iter().map(|(event, _)| event.clone());
        (past.collect(), self.0.live.subscribe())
    }

    /// Number of events since the daemon was started.
    pub fn published(&self) -> u64 {
        self.0.published.load(Ordering::Relaxed)
    }

    pub fn listeners(&self) -> usize {
        self.0.live.receiver_count()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fewer_large_events_are_kept() {
        let events = Events::new();
        let labels = BTreeMap::from([("label".to_owned(), "x".repeat(10 << 20))]);
        for _ in 0..5 {
            events.publish("container", "start", "id", labels.clone(), "local");
        }
        assert_eq!(events.subscribe().0.len(), 3);
    }

    #[test]
    fn the_stream_continues_the_bounded_history() {
        let events = Events::new();
        for n in 0..300 {
            events.publish(
                "container",
                "start",
                &n.to_string(),
                BTreeMap::new(),
                "local",
            );
        }
        let (history, mut live) = events.subscribe();
        assert_eq!(history.len(), 256);
        assert_eq!(history[0].actor.id, "44");
        assert_eq!(history[0].status, "start");
        events.publish("network", "create", "n", BTreeMap::new(), "local");
        let event = live.try_recv().unwrap();
        assert_eq!(
            (event.kind.as_str(), event.status.as_str()),
            ("network", "")
        );
    }
}
