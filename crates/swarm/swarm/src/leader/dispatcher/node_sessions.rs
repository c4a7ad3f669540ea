//! Keeps track of the nodes' sessions and decides when a silent node is down. Has no clock and does no I/O.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use tonic::Status;

/// A node is down after this many heartbeat periods of silence.
pub const GRACE: u32 = 3;
/// The same for nodes that have not opened a session since this leader started.
const UNKNOWN_GRACE: u32 = 2 * GRACE;
/// A heartbeat counts as missed after this many periods.
const OVERDUE: f32 = 1.5;
/// A node without heartbeats is down when gossip has not had its stand-in for this long.
const STAND_IN_TIMEOUT: Duration = Duration::from_secs(8);
/// The tasks of a node are orphaned when it has been down for this long.
const ORPHAN: Duration = Duration::from_secs(24 * 3600);
/// A node may open this many sessions within the period.
const RATE_COUNT: u32 = 3;
const RATE_PERIOD: Duration = Duration::from_secs(8);

#[derive(Default)]
pub struct NodeSessions {
    nodes: BTreeMap<String, Entry>,
    /// By node: the last two addresses that it has opened sessions from, the later one first.
    addresses: BTreeMap<String, [IpAddr; 2]>,
    /// By node: until when its stand-in counts as present.
    stand_ins: BTreeMap<String, Instant>,
}

struct Entry {
    phase: Phase,
    deadline: Instant,
    /// When the next heartbeat counts as missed.
    overdue: Instant,
    registered: Instant,
    attempts: u32,
    heartbeats: u64,
}

#[derive(PartialEq)]
enum Phase {
    /// Has not opened a session since this leader started.
    Unknown,
    Session(String),
    /// Sends no heartbeats, but has a stand-in.
    Away,
    Down,
}

/// What happened to a node whose deadline has passed.
#[derive(Debug, PartialEq, Eq)]
pub enum Event {
    /// Its daemon is silent, but its host answers.
    Away { node_id: String },
    /// `unknown`: it never opened a session with this leader.
    Down { node_id: String, unknown: bool },
    /// It has been down for a day.
    Orphaned { node_id: String },
}

impl NodeSessions {
    /// Adds a node that was in the store when the leader started.
    pub fn restore(&mut self, now: Instant, node_id: &str, down: bool, period: Duration) {
        let (phase, patience) = match down {
            true => (Phase::Down, ORPHAN),
            false => (Phase::Unknown, period * UNKNOWN_GRACE),
        };
        let entry = Entry {
            phase,
            deadline: now + patience,
            overdue: now + patience,
            registered: now,
            attempts: 0,
            heartbeats: 0,
        };
        self.nodes.insert(node_id.to_owned(), entry);
    }

    /// Opens a session, which ends the node's earlier one. Refuses more than three within eight seconds.
    pub fn register(
        &mut self,
        now: Instant,
        node_id: &str,
        session_id: String,
        period: Duration,
    ) -> Result<(), Status> {
        let deadline = now + period * GRACE;
        let overdue = now + period.mul_f32(OVERDUE);
        let Some(entry) = self.nodes.get_mut(node_id) else {
            let entry = Entry {
                phase: Phase::Session(session_id),
                deadline,
                overdue,
                registered: now,
                attempts: 0,
                heartbeats: 0,
            };
            self.nodes.insert(node_id.to_owned(), entry);
            return Ok(());
        };
        if now.duration_since(entry.registered) > RATE_PERIOD {
            entry.attempts = 0;
        }
        entry.attempts += 1;
        if entry.attempts > RATE_COUNT {
            return Err(Status::unavailable(format!(
                "node {node_id} exceeded rate limit count of registrations"
            )));
        }
        entry.registered = now;
        entry.phase = Phase::Session(session_id);
        entry.deadline = deadline;
        entry.overdue = overdue;
        Ok(())
    }

    /// Notes where a node opens a session from. If two addresses take the open session from each other, returns the other one.
    pub fn find_clone(&mut self, node_id: &str, address: IpAddr) -> Option<IpAddr> {
        let entry = self.nodes.get(node_id);
        let is_open = entry.is_some_and(|entry| matches!(entry.phase, Phase::Session(_)));
        let known = self.addresses.entry(node_id.to_owned());
        let known = known.or_insert([address; 2]);
        let [last, before] = *known;
        *known = [address, last];
        (is_open && address != last && address == before).then_some(last)
    }

    pub fn check(&self, node_id: &str, session_id: &str) -> Result<(), Status> {
        match self.nodes.get(node_id).map(|entry| &entry.phase) {
            Some(Phase::Session(id)) if id == session_id => Ok(()),
            Some(Phase::Session(_)) => Err(Status::invalid_argument("session invalid")),
            Some(Phase::Unknown | Phase::Away | Phase::Down) | None => {
                Err(Status::not_found("node not registered"))
            }
        }
    }

    /// Notes that the node is alive. It is down after three more periods of silence.
    pub fn heartbeat(
        &mut self,
        now: Instant,
        node_id: &str,
        session_id: &str,
        period: Duration,
    ) -> Result<(), Status> {
        self.check(node_id, session_id)?;
        if let Some(entry) = self.nodes.get_mut(node_id) {
            entry.deadline = now + period * GRACE;
            entry.overdue = now + period.mul_f32(OVERDUE);
            entry.heartbeats += 1;
        }
        Ok(())
    }

    /// Notes that a process on the node's host stands in for its daemon.
    pub fn note_stand_in(&mut self, now: Instant, node_id: &str) {
        if self.nodes.contains_key(node_id) {
            self.stand_ins
                .insert(node_id.to_owned(), now + STAND_IN_TIMEOUT);
        }
    }

    /// Forgets a node that was removed from the store.
    pub fn remove(&mut self, node_id: &str) {
        self.nodes.remove(node_id);
        self.addresses.remove(node_id);
        self.stand_ins.remove(node_id);
    }

    /// Counts the heartbeats of a node since this leader started.
    pub fn heartbeats(&self, node_id: &str) -> u64 {
        self.nodes.get(node_id).map_or(0, |entry| entry.heartbeats)
    }

    /// Whether the node has missed a heartbeat, and nothing stands in for its daemon.
    pub fn is_silent(&self, now: Instant, node_id: &str) -> bool {
        let has_stand_in = self
            .stand_ins
            .get(node_id)
            .is_some_and(|until| *until > now);
        !has_stand_in
            && self
                .nodes
                .get(node_id)
                .is_some_and(|entry| now > entry.overdue)
    }

    pub fn is_away(&self, node_id: &str) -> bool {
        let entry = self.nodes.get(node_id);
        entry.is_some_and(|entry| entry.phase == Phase::Away)
    }

    pub fn is_down(&self, node_id: &str) -> bool {
        let entry = self.nodes.get(node_id);
        entry.is_some_and(|entry| entry.phase == Phase::Down)
    }

    pub fn poll_timeout(&self) -> Option<Instant> {
        self.nodes.values().map(|entry| entry.deadline).min()
    }

    pub fn handle_timeout(&mut self, now: Instant) -> Vec<Event> {
        let mut events = Vec::new();
        self.nodes.retain(|node_id, entry| {
            if entry.deadline > now {
                return true;
            }
            let node_id = node_id.clone();
            if entry.phase == Phase::Down {
                events.push(Event::Orphaned { node_id });
                return false;
            }
            if let Some(&until) = self.stand_ins.get(&node_id)
                && until > now
            {
                if entry.phase != Phase::Away {
                    events.push(Event::Away { node_id });
                }
                entry.phase = Phase::Away;
                entry.deadline = until;
                return true;
            }
            let unknown = entry.phase == Phase::Unknown;
            events.push(Event::Down { node_id, unknown });
            entry.phase = Phase::Down;
            entry.deadline = now + ORPHAN;
            true
        });
        events
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PERIOD: Duration = Duration::from_secs(5);

    fn after(seconds: u64) -> Instant {
        static START: std::sync::OnceLock<Instant> = std::sync::OnceLock::new();
        *START.get_or_init(Instant::now) + Duration::from_secs(seconds)
    }

    fn down(unknown: bool) -> Vec<Event> {
        vec![Event::Down {
            node_id: "n".into(),
            unknown,
        }]
    }

    #[test]
    fn node_is_down_after_three_missed_heartbeats_and_orphaned_after_a_day() {
        let mut nodes = NodeSessions::default();
        nodes.register(after(0), "n", "s".into(), PERIOD).unwrap();
        nodes.heartbeat(after(5), "n", "s", PERIOD).unwrap();
        assert_eq!(nodes.poll_timeout(), Some(after(20)));
        assert_eq!(nodes.handle_timeout(after(19)), []);
        assert_eq!(nodes.handle_timeout(after(20)), down(false));
        assert!(nodes.is_down("n"));
        let gone = nodes.heartbeat(after(21), "n", "s", PERIOD).unwrap_err();
        assert_eq!(gone.message(), "node not registered");
        let day = 20 + 24 * 3600;
        assert_eq!(nodes.handle_timeout(after(day - 1)), []);
        let orphaned = Event::Orphaned {
            node_id: "n".into(),
        };
        assert_eq!(nodes.handle_timeout(after(day)), [orphaned]);
        assert_eq!(nodes.poll_timeout(), None);
    }

    #[test]
    fn silent_node_is_away_as_long_as_it_has_a_stand_in() {
        let mut nodes = NodeSessions::default();
        nodes.register(after(0), "n", "s".into(), PERIOD).unwrap();
        let mut events = Vec::new();
        for second in 2..=100 {
            nodes.note_stand_in(after(second), "n");
            events.extend(nodes.handle_timeout(after(second)));
        }
        assert_eq!(
            events,
            [Event::Away {
                node_id: "n".into()
            }]
        );
        assert_eq!(nodes.handle_timeout(after(107)), []);
        assert_eq!(nodes.handle_timeout(after(108)), down(false));
        nodes.note_stand_in(after(109), "n");
        assert_eq!(nodes.handle_timeout(after(110)), []);
        assert!(nodes.is_down("n"));
    }

    #[test]
    fn a_node_is_silent_after_one_missed_heartbeat_unless_it_has_a_stand_in() {
        let period = Duration::from_secs(5);
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let mut nodes = NodeSessions::default();
        nodes.restore(start, "a", false, period);
        assert!(!nodes.is_silent(at(29), "a"));
        nodes
            .register(at(30), "a", "session".into(), period)
            .unwrap();
        assert!(!nodes.is_silent(at(37), "a"));
        assert!(nodes.is_silent(at(38), "a"));
        nodes.note_stand_in(at(38), "a");
        assert!(!nodes.is_silent(at(39), "a"));
        nodes.heartbeat(at(40), "a", "session", 4 * period).unwrap();
        assert!(!nodes.is_silent(at(69), "a"));
    }

    #[test]
    fn a_clone_is_told_from_a_node_that_has_moved() {
        let [a, b] = [1, 2].map(|n| IpAddr::from([192, 0, 2, n]));
        let mut nodes = NodeSessions::default();
        nodes.register(after(0), "n", "s".into(), PERIOD).unwrap();
        let found = [a, a, b, b, a, b, a].map(|address| nodes.find_clone("n", address));
        assert_eq!(found, [None, None, None, None, None, Some(a), Some(b)]);
        nodes.handle_timeout(after(20));
        assert_eq!(nodes.find_clone("n", b), None);
    }

    #[test]
    fn nodes_without_a_session_get_twice_the_time() {
        let mut nodes = NodeSessions::default();
        nodes.restore(after(0), "n", false, PERIOD);
        assert!(nodes.check("n", "").is_err());
        assert_eq!(nodes.handle_timeout(after(29)), []);
        assert_eq!(nodes.handle_timeout(after(30)), down(true));
    }

    #[test]
    fn new_session_ends_the_old_one_and_their_rate_is_limited() {
        let mut nodes = NodeSessions::default();
        nodes.register(after(0), "n", "a".into(), PERIOD).unwrap();
        nodes.register(after(1), "n", "b".into(), PERIOD).unwrap();
        let old = nodes.check("n", "a").unwrap_err();
        assert_eq!(old.message(), "session invalid");
        nodes.register(after(2), "n", "c".into(), PERIOD).unwrap();
        nodes.register(after(3), "n", "d".into(), PERIOD).unwrap();
        let limited = nodes
            .register(after(4), "n", "e".into(), PERIOD)
            .unwrap_err();
        assert_eq!(limited.code(), tonic::Code::Unavailable);
        nodes.check("n", "d").unwrap();
        nodes.register(after(12), "n", "f".into(), PERIOD).unwrap();
    }
}
