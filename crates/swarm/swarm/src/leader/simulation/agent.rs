//! A node: it keeps a session with the leader and moves its containers from state to state.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use rand::RngExt;
use swarm_wire::pb;
use swarm_wire::pb::TaskState;
use swarm_wire::pb::assignment::Item;
use swarm_wire::pb::assignment_change::AssignmentAction;
use swarm_wire::pb::update_task_status_request::TaskStatusUpdate;

use super::message::{Call, Message};
use super::network::{Host, Network};
use crate::agent::state_machine::{Step, failed_state, next_step};

const TIMEOUT: Duration = Duration::from_secs(5);
const HEARTBEAT: Duration = Duration::from_secs(5);

struct Container {
    task: pb::Task,
    state: TaskState,
    desired: TaskState,
    removed: bool,
}

pub struct Agent {
    host: Host,
    pub id: String,
    /// Not reachable until then. Its containers keep running.
    off_until: Duration,
    failures: f64,
    containers: BTreeMap<String, Container>,
    manager: Host,
    session: String,
    connected: bool,
    calls: u64,
    /// The calls without an answer, and when they were made.
    waiting: BTreeMap<u64, (Duration, Call)>,
    last_heartbeat: Duration,
    unsent: BTreeSet<String>,
    /// The assignments stream, and its last message.
    stream: (u64, String),
}

pub fn node_id(host: Host) -> String {
    format!("node{host}")
}

impl Agent {
    pub fn new(host: Host) -> Self {
        Self {
            host,
            id: node_id(host),
            off_until: Duration::ZERO,
            failures: 0.01,
            containers: BTreeMap::new(),
            manager: 0,
            session: String::new(),
            connected: false,
            calls: 0,
            waiting: BTreeMap::new(),
            last_heartbeat: Duration::ZERO,
            unsent: BTreeSet::new(),
            stream: (0, String::new()),
        }
    }

    pub fn stop(&mut self, until: Duration) {
        self.off_until = until;
        self.disconnect();
    }

    pub fn heal(&mut self, now: Duration) {
        self.off_until = self.off_until.min(now);
        self.failures = 0.0;
        // The last message of a stream may be lost, which a real connection would notice.
        self.disconnect();
    }

    /// Returns the tasks whose containers have their addresses in use.
    pub fn live(&self) -> impl Iterator<Item = &pb::Task> {
        let live = |c: &&Container| matches!(c.state, TaskState::Starting | TaskState::Running);
        self.containers.values().filter(live).map(|c| &c.task)
    }

    fn disconnect(&mut self) {
        self.connected = false;
        self.waiting.clear();
    }

    fn call(&mut self, network: &mut Network, call: Call) {
        self.calls += 1;
        self.waiting.insert(self.calls, (network.now, call.clone()));
        let message = Message::Call(self.calls, call);
        network.send(self.host, self.manager, message);
    }

    pub fn wake(&mut self, network: &mut Network, managers: usize) {
        if network.now < self.off_until {
            return;
        }
        self.step_containers(network);
        let mut waiting = self.waiting.values();
        if waiting.any(|(since, _)| *since + TIMEOUT < network.now) {
            self.disconnect();
        }
        if !self.connected {
            if self.waiting.is_empty() {
                self.manager = network.rng.random_range(0..managers);
                self.call(network, Call::Session(self.session.clone()));
            }
            return;
        }
        if self.last_heartbeat + HEARTBEAT <= network.now {
            self.last_heartbeat = network.now;
            self.call(network, Call::Heartbeat(self.session.clone()));
        }
        let reporting = |(_, call): &(Duration, Call)| matches!(call, Call::Report(..));
        if !self.unsent.is_empty() && !self.waiting.values().any(reporting) {
            let unsent = std::mem::take(&mut self.unsent).into_iter();
            let updates = unsent.filter_map(|task_id| {
                let status = Some(pb::TaskStatus {
                    state: self.containers.get(&task_id)?.state.into(),
                    timestamp: Some(network.system_time().into()),
                    ..Default::default()
                });
                Some(TaskStatusUpdate {
                    task_id,
                    status,
                    data: Vec::new(),
                })
            });
            let report = Call::Report(self.session.clone(), updates.collect());
            self.call(network, report);
        }
    }

    fn step_containers(&mut self, network: &mut Network) {
        let failures = self.failures;
        self.containers.retain(|id, container| {
            if network.rng.random_bool(0.3) {
                return true;
            }
            let state = container.state;
            if container.removed {
                container.state = state.max(TaskState::Shutdown);
                return state < TaskState::Complete;
            }
            let fails = state <= TaskState::Running && network.rng.random_bool(failures);
            container.state = match next_step(state, container.desired) {
                Step::Rest => state,
                _ if fails => failed_state(state),
                Step::Wait => state,
                Step::Move(next, _) => next,
                Step::Prepare => TaskState::Ready,
                Step::Start => TaskState::Running,
                Step::Shutdown => TaskState::Shutdown,
            };
            if container.state != state {
                self.unsent.insert(id.clone());
            }
            true
        });
    }

    pub fn receive(&mut self, network: &mut Network, from: Host, message: Message) {
        if network.now < self.off_until || from != self.manager {
            return;
        }
        match message {
            Message::Answer(call, answer) => match (self.waiting.remove(&call), answer) {
                (Some((_, Call::Session(_))), Ok(session)) => {
                    self.session = session;
                    self.connected = true;
                    self.unsent = self.containers.keys().cloned().collect();
                    self.request_assignments(network);
                }
                (Some(_), Err(_)) => self.disconnect(),
                _ => {}
            },
            Message::Assignments(stream, message) => {
                self.waiting.remove(&stream);
                if !self.connected || stream != self.stream.0 {
                    return;
                }
                let complete = message.applies_to.is_empty();
                if !complete && message.applies_to != self.stream.1 {
                    return self.request_assignments(network);
                }
                self.stream.1 = message.results_in;
                self.assign(complete, message.changes);
            }
            other => panic!("an agent got {other:?}"),
        }
    }

    fn request_assignments(&mut self, network: &mut Network) {
        self.call(network, Call::Assignments(self.session.clone()));
        self.stream = (self.calls, String::new());
    }

    fn assign(&mut self, complete: bool, changes: Vec<pb::AssignmentChange>) {
        let mut named = BTreeSet::new();
        for change in changes {
            let removed = change.action() == AssignmentAction::Remove;
            let Some(Item::Task(task)) = change.assignment.unwrap().item else {
                continue;
            };
            let desired = task.desired_state();
            if removed {
                if let Some(container) = self.containers.get_mut(&task.id) {
                    container.removed = true;
                }
                continue;
            }
            named.insert(task.id.clone());
            let container = self.containers.entry(task.id.clone());
            let container = container.or_insert_with(|| Container {
                state: task.status.as_ref().unwrap().state(),
                desired,
                removed: false,
                task,
            });
            container.desired = container.desired.max(desired);
        }
        if complete {
            for (id, container) in &mut self.containers {
                container.removed |= !named.contains(id);
            }
        }
    }
}
