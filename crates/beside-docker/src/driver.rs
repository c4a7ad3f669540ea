//! Feeds the machine, and runs its jobs.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Instant, SystemTime};

use disk::Survives;
use engine_types::{Error, Result};
use parking_lot::{Mutex, MutexGuard};
use plugin_server::ObjectDir;
use serde_json::Value;
use tokio::sync::oneshot;
use tracing::warn;

use crate::docker::Docker;
use crate::images::Images;
use crate::jobs::Jobs;
use crate::machine::{Call, Command, Input, Job, Machine, MeshNews, Ticket};
use crate::records::Endpoint;

pub struct Config {
    pub data_root: PathBuf,
    pub exec_root: PathBuf,
    pub docker_socket: PathBuf,
    /// Returns the process id of a running dockerd.
    pub find_dockerd: fn() -> Option<String>,
}

#[derive(Clone)]
pub struct Driver {
    pub(crate) config: Arc<Config>,
    pub(crate) jobs: Arc<Jobs>,
    state: Arc<Mutex<State>>,
}

struct State {
    machine: Machine,
    callers: BTreeMap<Ticket, oneshot::Sender<Result<Value>>>,
    /// The service exits, which would end a new job halfway.
    is_closed: bool,
}

impl Driver {
    /// Restores the sandboxes of running containers.
    pub(crate) async fn open(
        config: Config,
        networks: cnm::Controller,
        mesh: mesh::Mesh,
    ) -> Result<Self> {
        let bindings =
            ObjectDir::open(config.data_root.join("docker-networks"), Survives::PowerCut)?;
        let endpoints =
            ObjectDir::open(config.exec_root.join("docker-endpoints"), Survives::Crash)?;
        let stored: Vec<Endpoint> = endpoints.all()?;
        // A namespace that cannot be looked for may be there.
        let may_exist = |netns: &std::path::PathBuf| netns.try_exists().unwrap_or(true);
        let running = stored
            .iter()
            .filter(|one| one.netns.as_ref().is_some_and(may_exist));
        networks
            .restore(&Vec::from_iter(running.filter_map(Endpoint::sandbox)))
            .await?;
        // The host gets its former addresses before anybody else can.
        networks.restore_host().await;
        let start = (Instant::now(), SystemTime::now());
        let state = State {
            machine: Machine::new(start, bindings.all()?, stored, networks.borrowed()),
            callers: BTreeMap::new(),
            is_closed: false,
        };
        let docker = Docker::new(&config.docker_socket);
        let jobs = Jobs {
            networks,
            mesh,
            images: Images::new(&config.data_root, docker.clone()),
            docker,
            bindings: bindings.into(),
            endpoints: endpoints.into(),
            find_dockerd: config.find_dockerd,
        };
        Ok(Self {
            config: config.into(),
            jobs: jobs.into(),
            state: Arc::new(state.into()),
        })
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    pub(crate) fn read<T>(&self, read: impl FnOnce(&Machine) -> T) -> T {
        read(&self.state().machine)
    }

    pub(crate) fn feed(&self, input: Input) {
        self.change(|state, now| state.machine.handle_input(now, input));
    }

    pub(crate) async fn ask(&self, call: Call) -> Result<Value> {
        let (caller, answer) = oneshot::channel();
        self.change(|state, now| {
            let ticket = state.machine.new_ticket();
            state.callers.insert(ticket, caller);
            state.machine.handle_input(now, Input::Call(ticket, call));
        });
        answer.await.map_err(Error::system)?
    }

    /// Starts no more jobs, if the machine is idle. Returns whether it is.
    pub(crate) fn close_if_idle(&self) -> bool {
        let mut state = self.state();
        state.is_closed = state.machine.is_idle();
        state.is_closed
    }

    /// Tells the machine the time, and which namespaces have gone without a call.
    pub(crate) fn tick(&self) {
        let mut gone: BTreeSet<PathBuf> = self.read(|machine| {
            machine
                .endpoints()
                .filter_map(|one| one.netns.clone())
                .collect()
        });
        gone.retain(|netns| matches!(netns.try_exists(), Ok(false)));
        self.change(|state, now| {
            state.machine.handle_input(now, Input::Ended(gone));
            state.machine.handle_timeout(now);
        });
    }

    /// The machine hears of the mesh's present networks before each change.
    fn change(&self, change: impl FnOnce(&mut State, Instant)) {
        let mesh = &self.jobs.mesh;
        let mut state = self.state();
        let networks = mesh.networks();
        let bound = state.machine.bindings().map(|binding| &binding.network);
        let news = MeshNews {
            is_member: networks.is_some(),
            networks: networks.unwrap_or_default(),
            removed: bound.filter(|id| mesh.is_removed(id)).cloned().collect(),
        };
        let now = Instant::now();
        state.machine.handle_input(now, Input::Mesh(news));
        change(&mut state, now);
        while let Some(command) = state.machine.poll_command() {
            match command {
                Command::Answer(ticket, answer) => {
                    let _ = state
                        .callers
                        .remove(&ticket)
                        .map(|caller| caller.send(answer));
                }
                Command::Run(..) if state.is_closed => {}
                Command::Run(ticket, job) => self.spawn(ticket, job),
            }
        }
    }

    fn spawn(&self, ticket: Ticket, job: Job) {
        let driver = self.clone();
        let jobs = self.jobs.clone();
        // `doctor` shows why anchors are missing, and they are tried again and again.
        let is_logged = !matches!(job, Job::SetAnchors(_));
        // In a task of its own, so that the machine also hears of a panic.
        let running = boxed::spawn(async move { jobs.run(job).await });
        boxed::spawn(async move {
            let outcome = running.await.map_err(Error::system).flatten();
            if is_logged && let Err(error) = &outcome {
                warn!(%error, "a step for Docker has failed");
            }
            driver.feed(Input::Done(ticket, outcome));
        });
    }
}
