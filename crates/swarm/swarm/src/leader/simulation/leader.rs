//! The leader's work: transactions one at a time, the dispatcher's sessions and streams, and the reconciler.

use std::collections::{BTreeMap, BTreeSet};
use std::time::SystemTime;

use raft_store::simulation::Manager as Raft;
use raft_store::{Error, State, Tx};
use rand::RngExt;
use swarm_wire::pb;
use swarm_wire::pb::node_status::State as NodeState;
use swarm_wire::pb::update_task_status_request::TaskStatusUpdate;

use super::agent;
use super::message::{Call, Message, Operation, Reply, Request};
use super::network::{Host, Network};
use crate::ext::NodeExt;
use crate::leader::dispatcher::assignments::Assignments;
use crate::leader::dispatcher::node_sessions::{Event, NodeSessions};
use crate::leader::dispatcher::{DEFAULT_HEARTBEAT, node_status, status_reports};
use crate::leader::reconciler::Reconciler;
use crate::pass::Pass;

/// A transaction that has to run.
#[derive(Debug)]
enum Job {
    MarkNodesUnknown,
    OpenSession {
        agent: Host,
        call: u64,
        session: String,
    },
    StoreStates(Vec<TaskStatusUpdate>),
    NodeDown(Event),
    Change(Host, Operation),
    Reconcile,
}

struct Running {
    job: Job,
    /// Log entries that are not applied yet.
    entries: BTreeSet<u64>,
    result: Result<(), Error>,
}

struct Stream {
    session: String,
    call: u64,
    assignments: Assignments,
}

pub struct Leader {
    host: Host,
    pub term: u64,
    reconciler: Reconciler,
    /// Version of the state that the reconciler has seen.
    reconciled: Option<u64>,
    next_run: Option<SystemTime>,
    sessions: NodeSessions,
    streams: BTreeMap<Host, Stream>,
    jobs: Vec<Job>,
    running: Option<Running>,
}

impl Leader {
    pub fn new(host: Host, network: &Network, state: &State, term: u64) -> Self {
        let mut sessions = NodeSessions::default();
        for node in state.nodes.values() {
            let down = node.state() == NodeState::Down;
            sessions.restore(network.instant(), &node.id, down, DEFAULT_HEARTBEAT);
        }
        Self {
            host,
            term,
            reconciler: Reconciler::default(),
            reconciled: None,
            next_run: None,
            sessions,
            streams: BTreeMap::new(),
            jobs: vec![Job::MarkNodesUnknown],
            running: None,
        }
    }

    pub fn tick(&mut self, network: &mut Network) {
        let events = self.sessions.handle_timeout(network.instant());
        self.jobs.extend(events.into_iter().map(Job::NodeDown));
    }

    pub fn receive(&mut self, network: &mut Network, from: Host, message: Message) {
        match message {
            Message::Call(number, call) => {
                if let Some(answer) = self.call(network, from, number, call) {
                    network.send(self.host, from, Message::Answer(number, answer));
                }
            }
            Message::Request(Request::Change(operation)) => {
                self.jobs.push(Job::Change(from, operation));
            }
            other => panic!("a manager got {other:?}"),
        }
    }

    fn call(
        &mut self,
        network: &mut Network,
        agent: Host,
        call: u64,
        request: Call,
    ) -> Option<Result<String, String>> {
        let node = agent::node_id(agent);
        let now = network.instant();
        let refused = |status: tonic::Status| status.message().to_owned();
        match request {
            Call::Session(id) => {
                let session = match self.sessions.check(&node, &id) {
                    Ok(()) => id,
                    Err(_) => network.id(),
                };
                let registered =
                    self.sessions
                        .register(now, &node, session.clone(), DEFAULT_HEARTBEAT);
                if let Err(status) = registered {
                    return Some(Err(refused(status)));
                }
                self.jobs.push(Job::OpenSession {
                    agent,
                    call,
                    session,
                });
                None
            }
            Call::Heartbeat(id) => {
                let beat = self.sessions.heartbeat(now, &node, &id, DEFAULT_HEARTBEAT);
                Some(beat.map(|()| id).map_err(refused))
            }
            Call::Report(id, updates) => {
                let checked = self.sessions.check(&node, &id);
                if checked.is_ok() {
                    self.jobs.push(Job::StoreStates(updates));
                }
                Some(checked.map(|()| id).map_err(refused))
            }
            Call::Assignments(id) => {
                if let Err(status) = self.sessions.check(&node, &id) {
                    return Some(Err(refused(status)));
                }
                let stream = Stream {
                    session: id,
                    call,
                    assignments: Assignments::new(&node),
                };
                // An earlier request may arrive late. Its stream is one that the agent no longer reads.
                let newest = self.streams.get(&agent).map(|stream| stream.call);
                if newest < Some(call) {
                    self.streams.insert(agent, stream);
                }
                None
            }
        }
    }

    /// Starts the next transaction, if none is under way. Returns the log entries to propose.
    pub fn next_transaction(
        &mut self,
        network: &mut Network,
        raft: &Raft,
    ) -> Option<Vec<(u64, Vec<pb::StoreAction>)>> {
        while self.running.is_none() {
            let now = network.system_time();
            let version = raft.state().version;
            let stale = self.reconciled != Some(version);
            let reconcile = stale || self.next_run.is_some_and(|at| at <= now);
            let jobs = self.jobs.len() + usize::from(reconcile);
            if jobs == 0 {
                return None;
            }
            let job = match network.rng.random_range(0..jobs) {
                // A leader takes no calls before that is done.
                _ if matches!(self.jobs.first(), Some(Job::MarkNodesUnknown)) => {
                    self.jobs.remove(0)
                }
                n if n < self.jobs.len() => self.jobs.remove(n),
                _ => {
                    self.reconciled = Some(version);
                    Job::Reconcile
                }
            };
            let (result, entries) = match raft.transact(now, |tx| self.transact(network, tx, &job))
            {
                Ok(((), entries)) => (Ok(()), entries),
                Err(error) => (Err(error), Vec::new()),
            };
            let entries: Vec<_> = entries
                .into_iter()
                .map(|actions| (network.rng.random(), actions))
                .collect();
            self.running = Some(Running {
                job,
                entries: entries.iter().map(|(id, _)| *id).collect(),
                result,
            });
            if !entries.is_empty() {
                return Some(entries);
            }
            self.finish(network);
        }
        None
    }

    fn transact(&mut self, network: &mut Network, tx: &mut Tx, job: &Job) -> Result<(), Error> {
        match job {
            Job::MarkNodesUnknown => node_status::mark_nodes_unknown(tx),
            Job::OpenSession { agent, .. } => {
                let address = std::net::IpAddr::from([192, 0, 2, *agent as u8]);
                let ready =
                    node_status::mark_ready(tx, &agent::node_id(*agent), address, None, false);
                ready.map_err(|_| Error::NotFound)
            }
            Job::StoreStates(updates) => {
                let now = network.system_time();
                let mut updates = updates.iter();
                updates.try_for_each(|update| status_reports::apply(tx, "", update, now))
            }
            Job::NodeDown(Event::Down { node_id, .. }) => match self.sessions.is_down(node_id) {
                true => node_status::set_status(tx, node_id, NodeState::Down, "heartbeat failure"),
                false => Ok(()),
            },
            Job::NodeDown(Event::Away { .. }) => unreachable!("simulated nodes have no stand-ins"),
            Job::NodeDown(Event::Orphaned { node_id }) => node_status::orphan_tasks(tx, node_id),
            Job::Change(_, operation) => operation.run(tx, &network.id()),
            Job::Reconcile => {
                let now = network.system_time();
                let mut new_id = || network.id();
                let mut pass = Pass::new(tx, now, &mut new_id);
                self.next_run = self.reconciler.run(&mut pass)?;
                Ok(())
            }
        }
    }

    /// A log entry was applied, or its fate is unknown.
    pub fn done(&mut self, network: &mut Network, entry: u64, result: Result<(), Error>) {
        if let Some(running) = &mut self.running
            && running.entries.remove(&entry)
        {
            running.result = running.result.clone().and(result);
            if running.entries.is_empty() {
                self.finish(network);
            }
        }
    }

    fn finish(&mut self, network: &mut Network) {
        let Some(Running { job, result, .. }) = self.running.take() else {
            return;
        };
        network.log(|| {
            let job = match &job {
                Job::Change(_, operation) => format!("Change {}", operation.number),
                Job::StoreStates(updates) => {
                    let state =
                        |u: &TaskStatusUpdate| (u.task_id.clone(), u.status.as_ref()?.state).into();
                    let states: Vec<Option<_>> = updates.iter().map(state).collect();
                    format!("StoreStates {states:?}")
                }
                other => format!("{other:?}"),
            };
            format!("manager {}: {job}: {result:?}", self.host)
        });
        match (job, result) {
            (Job::Reconcile, Ok(())) => self.reconciler.confirm(),
            (
                Job::OpenSession {
                    agent,
                    call,
                    session,
                },
                Ok(()),
            ) => {
                network.send(self.host, agent, Message::Answer(call, Ok(session)));
            }
            (Job::Change(client, operation), Ok(())) => {
                let reply = Reply::Changed(operation.service, operation.number);
                network.send(self.host, client, Message::Reply(reply));
            }
            _ => {}
        }
    }

    /// Sends the nodes what has changed for them.
    pub fn publish(&mut self, network: &mut Network, state: &State) {
        let sessions = &self.sessions;
        self.streams.retain(|agent, stream| {
            let node = agent::node_id(*agent);
            if sessions.check(&node, &stream.session).is_err() {
                return false;
            }
            if let Some(message) = stream.assignments.message(state) {
                network.send(
                    self.host,
                    *agent,
                    Message::Assignments(stream.call, message),
                );
            }
            true
        });
    }
}
