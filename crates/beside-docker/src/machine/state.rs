//! The machine's state, and how it answers calls and starts jobs.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::IpAddr;
use std::path::PathBuf;
use std::time::{Duration, Instant, SystemTime};

use cnm::Description;
use cnm::model::{Knowledge, SandboxSpec};
use engine_types::{Error, ErrorKind, Result};
use ipnet::IpNet;
use serde_json::Value;

use super::messages::{Command, Job, MeshNews, Outcome, Ticket};
use crate::container::Container;
use crate::records::{Binding, Endpoint, NAME};

pub const RETRY: Duration = Duration::from_secs(3);
const SLOWEST_RETRY: Duration = Duration::from_secs(300);
/// Docker takes the next step with a network, an address or an endpoint within this time, or never.
pub const NEXT_STEP: Duration = Duration::from_secs(60);

type Then = Box<dyn FnOnce(&mut Machine, Result<Outcome>) + Send>;

pub struct Machine {
    pub(super) now: Instant,
    /// One moment on both clocks.
    start: (Instant, SystemTime),
    commands: VecDeque<Command>,
    /// The open calls, each with its deadline and the answer that it gets then.
    pub(super) calls: BTreeMap<Ticket, (Instant, Result<Value>)>,
    pub(super) jobs: BTreeMap<Ticket, Then>,
    last_ticket: Ticket,
    /// The ids of the endpoints and sandboxes that have a job.
    pub(super) busy: BTreeSet<String>,

    pub(super) mesh: MeshNews,
    pub(super) networks: Networks,
    pub(super) reservations: Vec<Reservation>,
    pub(super) endpoints: BTreeMap<String, Slot>,
    pub(super) is_reading_files: bool,
    pub(super) sandboxes: BTreeMap<String, Sandbox>,
    pub(super) docker: Dockerd,
    pub(super) surveys: Surveys,
    /// When the sandboxes are next compared with their containers.
    pub(super) describe_at: Option<Instant>,
}

#[derive(Default)]
pub struct Networks {
    pub bindings: BTreeMap<String, Binding>,
    /// The mesh's network behind each of Docker's that was removed, and is created again with another id.
    pub former: BTreeMap<String, String>,
    /// The mesh's network that each subnet was last requested for. `CreateNetwork` has only the subnet.
    pub requested: BTreeMap<IpNet, String>,
    /// The mesh's networks that this host has created for a network that Docker does not have yet.
    pub unbound: BTreeSet<String>,
    /// `None` until the first job has succeeded, and after one has failed.
    pub anchors: Option<BTreeSet<String>>,
    /// No job for the anchors starts before this.
    pub anchor_at: Option<Instant>,
    pub is_anchoring: bool,
    /// Calls of `CreateNetwork` that wait for their anchor, so that the first container finds all names.
    pub awaiting_anchor: Vec<Ticket>,
}

/// An address that the mesh holds between Docker's `RequestAddress` and `Join`.
#[derive(Clone)]
pub struct Reservation {
    pub network: String,
    pub address: IpAddr,
    pub is_chosen: bool,
    /// The holder also has an address of the other family, if the network has both.
    pub held: Vec<IpAddr>,
    pub holder: String,
    pub since: Instant,
}

pub struct Slot {
    /// It has a namespace while its interface may exist.
    pub record: Endpoint,
    pub goal: Goal,
}

pub enum Goal {
    /// It waits for `Join` since then.
    Created(Instant),
    Join(Box<Joining>),
    /// With the answer to `Join`, unless the service has restarted since.
    Joined(Option<Value>),
    Delete(Vec<Ticket>),
}

pub struct Joining {
    pub netns: PathBuf,
    pub calls: Vec<Ticket>,
    pub step: Step,
}

/// A new sandbox needs its container's labels and the names on its other networks before the process starts.
pub enum Step {
    Begin,
    AskingDocker,
    /// With the container, if Docker has named it.
    NeedsFiles(Option<Container>),
    ReadingFiles(Option<Container>),
    Ready(Box<SandboxSpec>),
    Failing,
}

pub struct Sandbox {
    /// The knowledge of its container when the sandbox was created or restored.
    pub known: Knowledge,
    pub described: Option<Description>,
}

#[derive(Default)]
pub struct Dockerd {
    /// Whether its events arrive.
    pub is_answering: bool,
    /// The containers with endpoints, by id.
    pub containers: BTreeMap<String, Container>,
    /// The containers that have not been read since dockerd began to answer, each with its failed attempts. `None` until it has listed them.
    pub unread: Option<BTreeMap<String, u8>>,
    /// The containers that are being read, each with whether it has changed since the request.
    pub inspecting: BTreeMap<String, bool>,
    /// The containers to start if this driver has kept them from it.
    pub may_start: BTreeSet<String>,
    /// Containers that are being read, and whose namespace another one has failed to join.
    pub awaited_owners: BTreeSet<String>,

    /// Stopped containers as they were before a `Join` failed, each with the errors of such calls.
    pub before_failure: BTreeMap<String, (Container, Vec<String>)>,
    pub pools: Vec<IpNet>,
}

#[derive(Default)]
pub struct Surveys {
    pub networks_at: Option<Instant>,
    pub all_at: Option<Instant>,
    /// The last wait before a survey after a failure.
    pub backoff: Duration,
    /// When that wait ended.
    pub retried_at: Option<Instant>,
    /// Calls of `Settle` that wait for the next survey.
    pub waiting: Vec<Ticket>,
    pub running: Option<Round>,
    /// The errors of the last attempt to update Docker's networks.
    pub problems: Vec<String>,
    pub is_leaving: bool,
}

/// A survey, and the changes that follow from it.
#[derive(Default)]
pub struct Round {
    pub open_jobs: usize,
    pub calls: Vec<Ticket>,
    pub problems: Vec<String>,
}

impl Dockerd {
    pub fn has_read_all(&self) -> bool {
        self.is_answering && self.unread.as_ref().is_some_and(BTreeMap::is_empty)
    }
}

/// Brings a time forward to `at`.
pub fn schedule(time: &mut Option<Instant>, at: Instant) {
    *time = Some(time.map_or(at, |earlier| earlier.min(at)));
}

impl Machine {
    /// `sandboxes` are those that the controller has restored.
    pub fn new(
        start: (Instant, SystemTime),
        bindings: Vec<Binding>,
        endpoints: Vec<Endpoint>,
        sandboxes: BTreeMap<String, Knowledge>,
    ) -> Self {
        let now = start.0;
        let slots = endpoints.into_iter().map(|record| {
            let goal = match record.sandbox() {
                Some(id) if sandboxes.contains_key(&id) => Goal::Joined(None),
                _ => Goal::Created(now),
            };
            (record.id.clone(), Slot { record, goal })
        });
        let endpoints = slots.collect();
        let sandboxes = sandboxes.into_iter().map(|(id, known)| {
            let sandbox = Sandbox {
                known,
                described: None,
            };
            (id, sandbox)
        });
        let bindings = bindings.into_iter().map(|one| (one.id.clone(), one));
        Self {
            now,
            start,
            commands: VecDeque::new(),
            calls: BTreeMap::new(),
            jobs: BTreeMap::new(),
            last_ticket: 0,
            busy: BTreeSet::new(),
            mesh: MeshNews::default(),
            networks: Networks {
                bindings: bindings.collect(),
                ..Networks::default()
            },
            reservations: Vec::new(),
            endpoints,
            is_reading_files: false,
            sandboxes: sandboxes.collect(),
            docker: Dockerd::default(),
            surveys: Surveys::default(),
            describe_at: None,
        }
    }

    pub fn poll_command(&mut self) -> Option<Command> {
        self.commands.pop_front()
    }

    pub fn new_ticket(&mut self) -> Ticket {
        self.last_ticket += 1;
        self.last_ticket
    }

    pub fn is_docker_answering(&self) -> bool {
        self.docker.is_answering
    }

    pub fn bindings(&self) -> impl Iterator<Item = &Binding> {
        self.networks.bindings.values()
    }

    pub fn endpoints(&self) -> impl Iterator<Item = &Endpoint> {
        self.endpoints.values().map(|slot| &slot.record)
    }

    pub fn problems(&self) -> &[String] {
        &self.surveys.problems
    }

    /// Whether no call is open, and no change of a sandbox would end halfway at an exit.
    pub fn is_idle(&self) -> bool {
        self.calls.is_empty() && self.busy.is_empty() && !self.networks.is_anchoring
    }

    pub(super) fn wall_clock(&self) -> SystemTime {
        self.start.1 + (self.now - self.start.0)
    }

    /// Has no effect on a call that has been answered.
    pub(super) fn answer(&mut self, call: Ticket, answer: Result<Value>) {
        if self.calls.remove(&call).is_some() {
            self.commands.push_back(Command::Answer(call, answer));
        }
    }

    pub(super) fn answer_all(
        &mut self,
        calls: impl IntoIterator<Item = Ticket>,
        answer: &Result<Value>,
    ) {
        for call in calls {
            self.answer(call, answer.clone());
        }
    }

    pub(super) fn run(
        &mut self,
        job: Job,
        then: impl FnOnce(&mut Self, Result<Outcome>) + Send + 'static,
    ) {
        let ticket = self.new_ticket();
        self.jobs.insert(ticket, Box::new(then));
        self.commands.push_back(Command::Run(ticket, job));
    }

    /// Runs a job during which these endpoints and sandboxes get no other.
    pub(super) fn run_alone(
        &mut self,
        ids: Vec<String>,
        job: Job,
        then: impl FnOnce(&mut Self, Result<Outcome>) + Send + 'static,
    ) {
        self.busy.extend(ids.iter().cloned());
        self.run(job, move |machine, outcome| {
            machine.busy.retain(|id| !ids.contains(id));
            then(machine, outcome);
        });
    }

    pub(super) fn survey_after_failure(&mut self) {
        let surveys = &mut self.surveys;
        if surveys.all_at.is_none() {
            // A failure that comes long after the last attempt has another cause.
            if surveys
                .retried_at
                .is_none_or(|at| self.now > at + NEXT_STEP)
            {
                surveys.backoff = Duration::ZERO;
            }
            surveys.backoff = (surveys.backoff * 2).clamp(RETRY, SLOWEST_RETRY);
            surveys.all_at = Some(self.now + surveys.backoff);
            surveys.retried_at = surveys.all_at;
        }
    }

    /// Puts the driver's name into an error that is this host's fault. Docker stores it with the container, which a survey then starts again.
    pub(super) fn blame_self(&mut self, error: Error) -> Error {
        if error.kind != ErrorKind::System && self.mesh.is_member {
            return error;
        }
        if self.mesh.is_member {
            self.survey_after_failure();
        }
        error.context(NAME)
    }
}
