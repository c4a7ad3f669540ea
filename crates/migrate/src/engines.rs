//! Asks, stops and starts the engines and their containers.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail};
use engine_types::id::short;
use futures_util::StreamExt as _;

use crate::api::{Api, items, text};
use crate::planner::compare::differences;
use crate::planner::inventory::{Inventory, Side};
use crate::request::{Host, Request, progress};
use crate::roots::Roots;
use crate::{docker, stored, units};

/// Attempts to start an engine, and to stop or start a container.
const ATTEMPTS: u32 = 3;
/// The time that an engine gets to answer once it runs.
const ENGINE_START: Duration = Duration::from_secs(120);
/// The time that containers have to stay up before they count as running.
const OBSERVATION: Duration = Duration::from_secs(2);
/// The time in which differences may still go away, as when a container waits for its database.
const CONVERGENCE: Duration = Duration::from_secs(30);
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
            Side::Pontoon => docker::is_locked(&engine::offline::database(&self.roots.pontoon)),
        }
    }

    /// Only a running engine is asked: a request to its socket would make systemd start it.
    fn api(&self, side: Side) -> Result<Api<'_, H>> {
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
        for (id, bundle) in docker::entries(&self.request.exec_root.join("containers"))? {
            let pid = std::fs::read_to_string(bundle.join("pid")).unwrap_or_default();
            if pid
                .trim()
                .parse()
                .is_ok_and(|pid| docker::is_running(pid, &id))
            {
                names.push(short(&id).to_owned());
            }
        }
        Ok(names)
    }

    /// Stops all containers. Restart policies and other containers may start some meanwhile.
    pub async fn stop_containers(&self, side: Side) -> Result<()> {
        if !self.is_running(side) {
            if self.processes(side)?.is_empty() {
                return Ok(());
            }
            self.start_engine(side).await?;
        }
        let api = self.api(side)?;
        for _ in 0..ATTEMPTS {
            let running = api.get("/containers/json").await?;
            let count = items(&running).count();
            if count == 0 {
                break;
            }
            progress(format_args!("stopping {side}'s containers: {count}"));
            let stop = async |row: &serde_json::Value| {
                let id = text(&row["Id"]);
                if row["State"] == "paused" {
                    // A frozen process would get no time to save its data. `stop` reports failures.
                    let _ = api.act(&id, "unpause").await;
                }
                if let Err(error) = api.act(&id, "stop").await {
                    progress(format_args!(
                        "cannot stop container {}: {error:#}",
                        short(&id)
                    ));
                }
            };
            let rows = futures_util::stream::iter(items(&running));
            rows.for_each_concurrent(PARALLEL_STOPS, stop).await;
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
            while begin.elapsed() < OBSERVATION
                || self.is_running(side) && begin.elapsed() < ENGINE_START
            {
                if let Ok(api) = self.api(side)
                    && api.get("/version").await.is_ok()
                {
                    return Ok(());
                }
                tokio::time::sleep(Duration::from_millis(200)).await;
            }
        }
        bail!("{side} does not answer, or uses another data root")
    }

    /// Starts the containers that ran, and returns the differences from `expected` that remain.
    pub async fn restore(
        &self,
        side: Side,
        expected: &Inventory,
        is_exact: bool,
    ) -> Result<Vec<String>> {
        let mut starts = BTreeMap::new();
        let mut deadline = None;
        loop {
            let errors = self.start_containers(side, expected, &mut starts).await?;
            let deadline = *deadline.get_or_insert_with(|| {
                progress(format_args!(
                    "comparing what {side} shows with the inventory"
                ));
                Instant::now() + CONVERGENCE
            });
            tokio::time::sleep(OBSERVATION).await;
            self.api(side)?;
            let mut found = differences(expected, &self.inventory(side).await?, is_exact);
            if found.is_empty() {
                return Ok(found);
            }
            if Instant::now() > deadline {
                found.extend(errors);
                return Ok(found);
            }
        }
    }

    /// Starts and pauses containers in the order of their last starts, and returns the errors.
    /// `starts` counts the starts of each container.
    pub async fn start_containers(
        &self,
        side: Side,
        expected: &Inventory,
        starts: &mut BTreeMap<String, u32>,
    ) -> Result<Vec<String>> {
        let api = self.api(side)?;
        let rows = api.get("/containers/json?all=1").await?;
        let states: BTreeMap<_, _> = items(&rows)
            .map(|row| (text(&row["Id"]), text(&row["State"])))
            .collect();
        let state = |id: &str| states.get(id).map_or("", String::as_str);
        let mut wanted: Vec<_> = expected.containers.iter().filter(|c| c.is_up()).collect();
        // A container that restarts has no address to keep, and must not take that of another one.
        wanted.sort_by_key(|container| container.state == "restarting");
        let mut errors = Vec::new();
        for container in &wanted {
            let count = starts.entry(container.id.clone()).or_default();
            if matches!(state(&container.id), "created" | "exited") && *count < ATTEMPTS {
                match api.act(&container.id, "start").await {
                    Ok(()) => {
                        progress(format_args!("started container {}", container.name));
                        *count += 1;
                    }
                    Err(error) => errors.push(format!(
                        "container {} does not start: {error:#}",
                        container.name
                    )),
                }
            }
        }
        for container in wanted
            .iter()
            .filter(|c| c.state == "paused" && state(&c.id) != "paused")
        {
            if let Err(error) = api.act(&container.id, "pause").await {
                errors.push(format!(
                    "container {} does not pause: {error:#}",
                    container.name
                ));
            }
        }
        Ok(errors)
    }
}
