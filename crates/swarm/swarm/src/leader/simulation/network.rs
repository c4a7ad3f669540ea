//! The simulated time, and the messages under way.

use std::collections::BTreeMap;
use std::sync::LazyLock;
use std::time::{Duration, Instant, SystemTime};

use rand::{RngExt, rngs::StdRng};

use super::message::Message;

/// Managers come first, then agents, then the client.
pub type Host = usize;

pub enum Event {
    Wake(Host),
    Deliver {
        from: Host,
        to: Host,
        message: Message,
    },
    /// A message to the manager with the Raft id `to` was not delivered.
    Lost {
        from: Host,
        to: u64,
        snapshot: bool,
    },
}

pub struct Network {
    pub now: Duration,
    pub rng: StdRng,
    queue: BTreeMap<(Duration, u64), Event>,
    scheduled: u64,
    /// Hosts reach each other if they are in the same part.
    parts: Vec<bool>,
    /// Share of messages that are lost; as many again come late.
    pub faults: f64,
    /// Everything that has happened.
    pub events: Vec<String>,
    pub print: bool,
}

impl Network {
    pub fn new(rng: StdRng, hosts: usize) -> Self {
        Self {
            now: Duration::ZERO,
            rng,
            queue: BTreeMap::new(),
            scheduled: 0,
            parts: vec![true; hosts],
            faults: 0.0,
            events: Vec::new(),
            print: false,
        }
    }

    pub fn log(&mut self, event: impl FnOnce() -> String) {
        let event = format!("{:?} {}", self.now, event());
        if self.print {
            println!("{event}");
        }
        self.events.push(event);
    }

    pub fn system_time(&self) -> SystemTime {
        SystemTime::UNIX_EPOCH + Duration::from_secs(1_000_000) + self.now
    }

    pub fn instant(&self) -> Instant {
        static START: LazyLock<Instant> = LazyLock::new(Instant::now);
        *START + self.now
    }

    /// Returns a new id that follows from the seed.
    pub fn id(&mut self) -> String {
        format!("{:016x}", self.rng.random::<u64>())
    }

    pub fn wake(&mut self, host: Host, after: Duration) {
        self.schedule(after, Event::Wake(host));
    }

    fn schedule(&mut self, after: Duration, event: Event) {
        self.scheduled += 1;
        self.queue.insert((self.now + after, self.scheduled), event);
    }

    pub fn send(&mut self, from: Host, to: Host, message: Message) {
        let lost = self.parts[from] != self.parts[to] || self.rng.random_bool(self.faults);
        let after = match self.rng.random_bool(self.faults) {
            true => self.rng.random_range(0..5000),
            false => self.rng.random_range(1..20),
        };
        let after = Duration::from_millis(after);
        match message {
            Message::Raft(message) if lost => {
                let (to, snapshot) = (message.to, message.is_snapshot);
                self.schedule(after, Event::Lost { from, to, snapshot });
            }
            _ if lost => {}
            message => self.schedule(after, Event::Deliver { from, to, message }),
        }
    }

    /// Cuts the network in two.
    pub fn divide(&mut self) {
        for part in &mut self.parts {
            *part = self.rng.random();
        }
    }

    pub fn unite(&mut self) {
        self.parts.fill(true);
    }

    /// Returns the next event until `end`, and sets the time to it.
    pub fn next(&mut self, end: Duration) -> Option<Event> {
        let first = self.queue.first_entry();
        let Some(first) = first.filter(|first| first.key().0 <= end) else {
            self.now = end;
            return None;
        };
        self.now = first.key().0;
        Some(first.remove())
    }
}
