//! Asks, stops and starts the engines, and stops their containers.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail};
use engine_types::container::Summary;
use engine_types::id::short;
use futures_util::StreamExt as _;
use rustix::process::{Pid, Signal, kill_process};

use crate::api::Api;
use crate::inventory::{Inventory, Side};
use crate::planner::order;
use crate::request::{Host, Request, progress, warn_on_error};
use crate::roots::Roots;
use crate::{docker, stored, units};

/// Attempts to start an engine, and to stop its containers.
const ATTEMPTS: u32 = 3;
/// The time that an engine gets to answer once it runs.
const ENGINE_START: Duration = Duration::from_secs(120);
/// The time that an engine gets to lock its data root.
const ENGINE_LAUNCH: Duration = Duration::from_secs(2);
/// The time that a process gets to end after a signal.
const GRACE: Duration = Duration::from_secs(30);
const PARALLEL_STOPS: usize = 64;

pub struct Engines<'a, H> {
    pub host: &'a H,
    pub request: &'a Request,
    pub roots: Roots,
}

impl<H: Host> Engines<'_, H> {
    pub fn is_running(&self, side: Side) -> bool {
        match side {
            Side::Docker => docker::is_in_use(&self.roots.docker),
            Side::Pontoon => docker::is_locked(&self.roots.pontoon),
        }
    }

    /// Only a running engine is asked: a request to its socket would make systemd start it.
    pub fn api(&self, side: Side) -> Result<Api<'_, H>> {
        let address = match side {
            _ if !self.is_running(side) => bail!("{side} does not run"),
            Side::Docker => self.host.dockerd().and_then(|dockerd| dockerd.address),
            Side::Pontoon => self
                .request
                .manages_units
                .then(|| "unix:///run/pontoon.sock".to_owned()),
        };
        Ok(Api {
            host: self.host,
            address: address
                .with_context(|| format!("{side} runs, but cannot be asked: stop it"))?,
        })
    }

    /// Asks the engine if it runs, and reads its files otherwise.
    pub async fn inventory(&self, side: Side) -> Result<Inventory> {
        let mut inventory = match side {
            _ if self.is_running(side) => self.api(side)?.inventory().await?,
            Side::Docker => stored::dockers(&self.roots)?,
            Side::Pontoon => stored::pontoons(&self.roots).await?,
        };
        stored::add_hidden_volumes(&self.roots, side, &mut inventory)?;
        if side == Side::Docker {
            stored::complete_dockers(&self.roots, &mut inventory)?;
        }
        Ok(inventory)
    }

    /// Names the containers that have processes, whether their engine runs or not.
    pub fn processes(&self, side: Side) -> Result<Vec<String>> {
        let mut names = Vec::new();
        if side == Side::Docker {
            for (_, dir) in docker::container_folders(&self.roots.docker.join("containers"))? {
                let found = docker::Container::read(&dir).ok();
                names.extend(found.filter(docker::Container::is_running).map(|c| c.name));
            }
            return Ok(names);
        }
        let processes = self.pontoons_processes()?;
        Ok(processes.keys().map(|id| short(id).to_owned()).collect())
    }

    /// The first process of each of Pontoon's containers, by the container's id.
    fn pontoons_processes(&self) -> Result<BTreeMap<String, Pid>> {
        let mut processes = BTreeMap::new();
        for (id, bundle) in docker::entries(&self.request.exec_root.join("containers"))? {
            let text =
                disk::found(std::fs::read_to_string(bundle.join("pid")))?.unwrap_or_default();
            let number = text.trim().parse().unwrap_or(0);
            if docker::is_running(number, &id) {
                processes.extend(Pid::from_raw(number.try_into()?).map(|pid| (id, pid)));
            }
        }
        Ok(processes)
    }

    /// Ends the containers that a failing Pontoon has not stopped, so that a rollback does not need it.
    pub async fn end_orphans(&self) -> Result<()> {
        for signal in [Signal::TERM, Signal::KILL] {
            for (id, pid) in self.pontoons_processes()? {
                progress(format_args!(
                    "ending container {} without its engine",
                    short(&id)
                ));
                warn_on_error(kill_process(pid, signal).map_err(Into::into));
            }
            let begin = Instant::now();
            while !self.pontoons_processes()?.is_empty() && begin.elapsed() < GRACE {
                tokio::time::sleep(Duration::from_millis(200)).await;
            }
        }
        Ok(())
    }

    /// Stops all containers, each before those that it needs.
    /// Restart policies and other containers may start some meanwhile.
    pub async fn stop_containers(&self, side: Side, known: &Inventory) -> Result<()> {
        if !self.is_running(side) {
            if self.processes(side)?.is_empty() {
                return Ok(());
            }
            self.start_engine(side).await?;
        }
        let api = self.api(side)?;
        let mut ranks = BTreeMap::new();
        for (rank, group) in order::groups(known).iter().rev().enumerate() {
            ranks.extend(group.iter().map(|container| (container.id.clone(), rank)));
        }
        for _ in 0..ATTEMPTS {
            let mut running: Vec<Summary> = api.get("/containers/json").await?;
            let count = running.len();
            if count == 0 {
                break;
            }
            progress(format_args!("stopping {side}'s containers: {count}"));
            let stop = async |row: &Summary| {
                if row.state == "paused" {
                    // A frozen process would get no time to save its data. `stop` reports failures.
                    let _ = api.act(&row.id, "unpause").await;
                }
                if let Err(error) = api.act(&row.id, "stop").await {
                    progress(format_args!(
                        "cannot stop container {}: {error:#}",
                        short(&row.id)
                    ));
                }
            };
            let rank = |row: &Summary| ranks.get(&row.id).copied();
            running.sort_by_key(rank);
            for group in running.chunk_by(|a, b| rank(a) == rank(b)) {
                let group = futures_util::stream::iter(group);
                group.for_each_concurrent(PARALLEL_STOPS, &stop).await;
            }
        }
        Ok(())
    }

    pub fn check_stopped(&self) -> Result<()> {
        for side in [Side::Docker, Side::Pontoon] {
            if self.is_running(side) {
                bail!("{side} still runs: stop it");
            }
            let names = self.processes(side)?;
            if !names.is_empty() {
                bail!("containers still run under {side}: {}", names.join(", "));
            }
        }
        Ok(())
    }

    /// Starts an engine, also for the next boot, and waits until it answers. An engine that is just
    /// shutting down needs a second attempt.
    pub async fn start_engine(&self, side: Side) -> Result<()> {
        progress(format_args!("starting {side}"));
        for _ in 0..ATTEMPTS {
            let started = units::start(side);
            if !self.is_running(side) {
                started?;
            }
            let begin = Instant::now();
            while begin.elapsed() < ENGINE_LAUNCH
                || self.is_running(side) && begin.elapsed() < ENGINE_START
            {
                if let Ok(api) = self.api(side)
                    && api.ping().await.is_ok()
                {
                    return Ok(());
                }
                tokio::time::sleep(Duration::from_millis(200)).await;
            }
        }
        bail!("{side} does not answer, or uses another data root")
    }
}
