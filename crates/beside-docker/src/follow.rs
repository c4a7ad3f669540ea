//! Starts the driver, and keeps it in step with Docker and the mesh.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use engine_types::network::Inspect;
use engine_types::{Error, ErrorKind, Result};
use tokio::io::{BufReader, Lines};
use tokio::net::UnixStream;
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep};
use tracing::{debug, info, warn};

use crate::docker::Event;
use crate::driver::{Config, Driver, Endpoint};

const TICK: Duration = Duration::from_secs(1);
const LOOK_FOR_DOCKERD: Duration = Duration::from_millis(500);
/// A dockerd that still runs this long after its events have ended is not stopping.
const STOPPING: Duration = Duration::from_secs(30);
const RETRY: Duration = Duration::from_secs(3);
/// A dockerd that stops has none of these.
const ACTIONS: [&str; 3] = ["connect", "rename", "destroy"];

fn has_ended(endpoint: &Endpoint) -> bool {
    endpoint.netns.as_ref().is_some_and(|netns| !netns.exists())
}

impl Driver {
    /// Restores the sandboxes of running containers, and follows Docker from then on.
    pub async fn start(
        config: Config,
        networks: cnm::Controller,
        mesh: mesh::Mesh,
    ) -> Result<Arc<Self>> {
        let driver = Arc::new(Self::open(config, networks, mesh)?);
        let running = driver.endpoints.those(|endpoint| !has_ended(endpoint));
        let running = Vec::from_iter(running.iter().filter_map(Endpoint::sandbox));
        driver.networks.restore(&running).await?;
        // The host gets its former addresses before anybody else can.
        driver.networks.restore_host().await;
        driver.keep_anchors().await;
        driver.mesh.set_containers(driver.clone());
        boxed::spawn(driver.clone().tidy());
        boxed::spawn(driver.clone().follow_dockerd());
        Ok(driver)
    }

    /// The part that needs no answer of Docker's.
    async fn tidy(self: Arc<Self>) {
        loop {
            let reclaimed = self.reclaim(self.endpoints.those(has_ended)).await;
            if let Err(error) = reclaimed.and(self.release_unclaimed().await) {
                warn!(%error, "cannot remove what Docker has left");
            }
            sleep(RETRY).await;
            self.keep_anchors().await;
        }
    }

    async fn follow_dockerd(self: Arc<Self>) {
        let find_dockerd = self.config.find_dockerd;
        loop {
            if let Some(process) = find_dockerd() {
                match self.docker.events(&ACTIONS).await {
                    Ok(events) => self.follow_events(events).await,
                    Err(error) => {
                        debug!(%error, "cannot follow Docker's events");
                        sleep(LOOK_FOR_DOCKERD).await;
                        continue;
                    }
                }
                let ended = Instant::now();
                while ended.elapsed() < STOPPING && find_dockerd().as_ref() == Some(&process) {
                    sleep(LOOK_FOR_DOCKERD).await;
                }
            }
            sleep(LOOK_FOR_DOCKERD).await;
        }
    }

    async fn follow_events(self: &Arc<Self>, mut events: Lines<BufReader<UnixStream>>) {
        info!("Docker answers");
        self.docker.is_answering.store(true, Ordering::Relaxed);
        let mut jobs = JoinSet::new();
        let mut ticks = interval(TICK);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut compare_at = Some(Instant::now());
        let mut of_mesh = Vec::new();
        loop {
            tokio::select! {
                line = events.next_line() => {
                    let Ok(Some(line)) = line else { break };
                    if let Ok(event) = serde_json::from_str(&line) {
                        jobs.spawn(boxed::future(self.clone().handle(event)));
                    }
                }
                Some(ended) = jobs.join_next() => {
                    if let Ok(Err(error)) = ended {
                        warn!(%error, "cannot follow a change in Docker: trying again");
                        compare_at.get_or_insert(Instant::now() + RETRY);
                    }
                }
                now = ticks.tick() => {
                    let present = self.mesh.control_plane().list().await.unwrap_or_default();
                    let is_due = compare_at.take_if(|due| *due <= now + TICK).is_some();
                    if is_due || present != of_mesh {
                        of_mesh = present;
                        jobs.spawn(boxed::future(self.clone().compare()));
                    }
                }
            }
        }
        // A change of a sandbox must not end halfway.
        jobs.detach_all();
        self.docker.is_answering.store(false, Ordering::Relaxed);
        info!("Docker's events have ended");
    }

    async fn handle(self: Arc<Self>, mut event: Event) -> Result<()> {
        match (event.r#type.as_str(), event.action.as_str()) {
            ("network", "destroy") => self.settle_networks().await.map(drop),
            _ if !self.endpoints.any(|_| true) => Ok(()),
            ("network", "connect") => {
                self.refresh(
                    event
                        .actor
                        .attributes
                        .remove("container")
                        .unwrap_or_default(),
                )
                .await
            }
            ("container", "rename") => self.refresh(event.actor.id).await,
            _ => Ok(()),
        }
    }

    /// Fails only if another attempt could succeed.
    async fn refresh(self: Arc<Self>, container: String) -> Result<()> {
        match self.describe(&container).await {
            Err(error) if error.kind == ErrorKind::NotFound => Ok(()),
            described => described,
        }
    }

    /// Makes up for the calls and events that this service has missed.
    async fn compare(self: Arc<Self>) -> Result<()> {
        // Docker stores an endpoint before it joins, so the listings below have all of these that still exist.
        let mut unlisted = self.endpoints.those(|endpoint| endpoint.netns.is_some());
        let mut refreshed = Vec::new();
        for binding in self.bindings.those(|_| true) {
            let network = match self
                .docker
                .get::<Inspect>(&format!("/networks/{}", binding.id))
                .await
            {
                Err(error) if error.kind == ErrorKind::NotFound => continue,
                network => network?,
            };
            for listed in network.containers.unwrap_or_default().into_values() {
                unlisted.retain(|endpoint| endpoint.id != listed.endpoint_id);
                // A container that hangs must not hold up the others.
                refreshed.push(boxed::spawn(self.clone().refresh(listed.name)));
            }
        }
        self.reclaim(unlisted).await?;
        for problem in self.settle_networks().await? {
            warn!("{problem}");
        }
        for job in refreshed {
            job.await.map_err(Error::system)??;
        }
        Ok(())
    }
}
