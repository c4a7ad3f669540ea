//! The task that runs a service's container on this node.
//!
//! Unlike in Docker, an unhealthy task has failed even if it exits with 0 when it is stopped, so that `on-failure` replaces it.

use std::collections::BTreeSet;
use std::sync::Arc;

use async_trait::async_trait;
use cnm::NetworkHold;
use engine_types::container::{InspectResponse, State};
use engine_types::{Error, ErrorKind, Result};
use swarm::agent::{Dependencies, TaskController, TaskError};
use swarm_wire::pb;
use swarm_wire::pb::endpoint_spec::ResolutionMode;

use super::container_request as request;
use super::context::NodeContext;
use super::data::TaskData;
use super::drain::Draining;
use super::image::PinnedImage;
use super::secret_files::SecretFiles;
use crate::convert;

pub struct ContainerTask {
    task: Arc<pb::Task>,
    dependencies: Arc<dyn Dependencies>,
    context: Arc<NodeContext>,
    secrets: SecretFiles,
    image: PinnedImage,
    _kept_images: Arc<[String]>,
    data: TaskData,
    /// The container's name.
    name: String,
    /// Locked while the engine starts the container.
    starting: Arc<tokio::sync::Mutex<()>>,
    /// The start time of the process whose names were published.
    started_at: String,
}

impl ContainerTask {
    pub fn new(
        task: Arc<pb::Task>,
        dependencies: Arc<dyn Dependencies>,
        context: Arc<NodeContext>,
    ) -> Self {
        let secrets = context.exec_root.join("swarm").join(&task.id);
        Self {
            name: swarm::task_name(&task),
            _kept_images: context.needed_images.keep(&task),
            data: TaskData::new(task.clone(), context.clone()),
            task,
            dependencies,
            context,
            secrets: SecretFiles::new(secrets),
            image: PinnedImage::default(),
            starting: Arc::default(),
            started_at: String::new(),
        }
    }

    /// Creates the container from the `pinned` image, or else pulls one.
    async fn create(&self, pinned: Option<&str>) -> Result<()> {
        self.create_networks().await?;
        let templates = request::templates(&self.task);
        let spec = request::container_spec(&self.task)?;
        let secrets = self.secrets.write(spec, &templates, &self.dependencies)?;
        let spec = templates.container(spec).map_err(Error::invalid)?;
        let mut request = request::create_request(&self.task, &spec)?;
        let auth = spec.pull_options.as_ref();
        let auth = auth.map_or("", |options| &options.registry_auth);
        if pinned.is_none() {
            self.context.engine.pull_for_task(&spec.image, auth).await?;
        }
        let image = pinned.unwrap_or(&spec.image);
        if let Some(host) = &mut request.host_config {
            let mut mounts = host.mounts.clone().unwrap_or_default();
            self.data.reuse_image_volumes(image, &mut mounts).await?;
            if !mounts.is_empty() {
                host.mounts = Some(mounts);
            }
        }
        self.context
            .engine
            .create_managed(
                &self.name,
                image,
                request,
                request::connections(&self.task)?,
                &secrets,
            )
            .await?;
        Ok(())
    }

    /// Creates the task's swarm networks on this node. Without the holds, another task that is being
    /// removed may take them along as their last user.
    async fn create_networks(&self) -> Result<Vec<NetworkHold>> {
        let mut holds = Vec::new();
        for (_, network) in request::swarm_networks(&self.task) {
            let network = convert::swarm_network(network, self.context.vxlan_port())?;
            holds.push(self.context.networks.add_shared_network(network).await?);
        }
        Ok(holds)
    }

    /// Starts the container on its networks. The agent drops this call if the task has to stop, but
    /// the engine goes on: otherwise half a sandbox would be left.
    async fn start_container(&self) -> Result<()> {
        let holds = self.create_networks().await?;
        let starting = self.starting.clone().lock_owned().await;
        let (engine, name) = (self.context.engine.clone(), self.name.clone());
        let start = boxed::spawn(async move {
            let started = engine.start_container(&name).await;
            drop((holds, starting));
            started
        });
        match start.await.map_err(Error::system)? {
            Err(e) if e.kind != ErrorKind::NotModified => {
                Err(e.context("starting container failed"))
            }
            _ => Ok(()),
        }
    }

    async fn inspect(&self) -> Result<InspectResponse> {
        self.context.engine.inspect_after_restart(&self.name).await
    }

    async fn state(&self) -> Result<State> {
        Ok(self.inspect().await?.base.state.unwrap_or_default())
    }

    /// Waits until the container is healthy, and returns its start time. One without a health check is healthy as soon as it runs.
    async fn wait_until_healthy(&self) -> Result<String, TaskError> {
        let (_, mut events) = self.context.engine.events().subscribe();
        loop {
            let state = self.state().await.map_err(fatal)?;
            check(&state)?;
            // If it were reported as running, an update would stop its predecessor.
            if !state.running && state.health.is_some() {
                return Err(exited(&state));
            }
            if state.health.is_none_or(|h| h.status != "starting") {
                return Ok(state.started_at);
            }
            self.next_event(&mut events).await;
        }
    }

    /// Waits for this container's next event, or for the news that events were missed.
    async fn next_event(
        &self,
        events: &mut tokio::sync::broadcast::Receiver<engine_types::system::Event>,
    ) {
        use tokio::sync::broadcast::error::RecvError;
        loop {
            match events.recv().await {
                Ok(e)
                    if e.kind == "container"
                        && e.actor
                            .attributes
                            .get("name")
                            .is_some_and(|n| *n == self.name) =>
                {
                    return;
                }
                Ok(_) => {}
                Err(RecvError::Lagged(_)) => return,
                Err(RecvError::Closed) => std::future::pending().await,
            }
        }
    }

    /// Whether the task was running at its last report. It may have been under another engine or before a restart.
    fn has_run(&self) -> bool {
        let state = self.task.status.as_ref().map_or(0, |status| status.state);
        state >= i32::from(pb::TaskState::Running)
    }

    /// `None` if the container is not running.
    fn draining(&self, container: &InspectResponse) -> Option<Draining> {
        let state = container.base.state.as_ref().filter(|s| s.running)?;
        let networks = container.network_settings.as_ref()?.networks.as_ref()?;
        let endpoint = self.task.endpoint.as_ref();
        let spec = endpoint.and_then(|endpoint| endpoint.spec.as_ref());
        Some(Draining {
            endpoints: networks
                .values()
                .map(|e| (e.network_id.clone(), e.endpoint_id.clone()))
                .collect(),
            found_by_dns: spec.is_some_and(|s| s.mode() == ResolutionMode::Dnsrr),
            pid: state.pid,
        })
    }

    fn is_on_swarm_network(&self) -> bool {
        request::swarm_networks(&self.task).next().is_some()
    }
}

#[async_trait]
impl TaskController for ContainerTask {
    async fn prepare(&mut self) -> Result<(), TaskError> {
        if self.context.engine.resolve(&self.name).is_err() {
            // The task ran under another engine before, or its container was removed while the daemon was down.
            if self.has_run() {
                return Err(removed());
            }
            self.data.check().await?;
            let pinned = self.image.get(&self.task, &self.context.images).await?;
            self.create(pinned.as_deref()).await.map_err(fatal)?;
        }
        let container = self.inspect().await.map_err(fatal)?;
        match self.data.keep_image_volumes(&container).await {
            // A full disk must not keep the agent from watching a container that runs.
            Err(error) if self.has_run() => {
                tracing::warn!(task = self.task.id, %error, "failed to record a task's unnamed volumes");
                Ok(())
            }
            kept => kept.map_err(temporary),
        }
    }

    async fn start(&mut self) -> Result<(), TaskError> {
        // A container runs only once, also if it has started or exited under an earlier daemon.
        let state = self.state().await.map_err(fatal)?;
        if state.running {
            self.create_networks().await.map_err(fatal)?;
            self.data.note_run().await;
        } else if state.status == "created" && !self.has_run() {
            self.start_container().await.map_err(fatal)?;
            self.data.note_run().await;
        }
        self.started_at = self.wait_until_healthy().await?;
        let id = self.context.engine.resolve(&self.name).map_err(fatal)?;
        match self.context.networks.activate(&id).await {
            // The container has exited, which `wait` reports.
            Err(error) if error.kind == ErrorKind::NotFound => Ok(()),
            activated => activated.map_err(fatal),
        }
    }

    async fn wait(&mut self) -> Result<(), TaskError> {
        let (_, mut events) = self.context.engine.events().subscribe();
        loop {
            let state = match self.state().await {
                Ok(state) => state,
                Err(error) if error.kind == ErrorKind::NotFound => return Err(removed()),
                Err(error) => return Err(temporary(error)),
            };
            check(&state)?;
            if !state.running {
                return Ok(());
            }
            if state.started_at != self.started_at {
                return Err(TaskError::Restarted);
            }
            self.next_event(&mut events).await;
        }
    }

    async fn shutdown(&mut self) -> Result<(), TaskError> {
        self.image = PinnedImage::default();
        drop(self.starting.lock().await);
        let Ok(id) = self.context.engine.resolve(&self.name) else {
            return Ok(());
        };
        if let Ok(container) = self.inspect().await
            && self.is_on_swarm_network()
            && let Some(draining) = self.draining(&container)
        {
            if let Err(error) = self.context.networks.deactivate(&id).await {
                tracing::debug!(task = self.task.id, %error, "failed to withdraw the task's names");
            }
            let waited = draining.wait(&self.context.gossip).await;
            tracing::debug!(task = self.task.id, ?waited, "task drained");
        }
        // A container of release 0.4.0 does not know its grace period.
        let spec = request::container_spec(&self.task).ok();
        let grace = spec.and_then(request::stop_grace_seconds);
        match self.context.engine.stop(&id, None, grace).await {
            Err(e) if !matches!(e.kind, ErrorKind::NotModified | ErrorKind::NotFound) => {
                Err(temporary(e))
            }
            _ => Ok(()),
        }
    }

    async fn remove(&mut self) -> Result<(), TaskError> {
        let container = self.inspect().await;
        match self.context.engine.remove(&self.name, true, false).await {
            Err(e) if e.kind != ErrorKind::NotFound => return Err(temporary(e)),
            _ => {}
        }
        if let Ok(container) = container
            && let Err(error) = self.data.remove_unnamed_volumes(&container).await
        {
            tracing::warn!(task = self.task.id, %error, "failed to remove a task's unnamed volumes");
        }
        self.secrets.remove();
        self.context
            .networks
            .set_service_labels(&self.name, None)
            .await;
        for (_, network) in request::swarm_networks(&self.task) {
            self.context.forget_unused_network(&network.id).await;
        }
        Ok(())
    }

    async fn container_status(&self) -> Option<pb::ContainerStatus> {
        let container = self.inspect().await.ok()?;
        let state = container.base.state.unwrap_or_default();
        Some(pb::ContainerStatus {
            container_id: container.base.id,
            pid: i32::try_from(state.pid).unwrap_or(0),
            exit_code: i32::try_from(state.exit_code).unwrap_or(-1),
        })
    }

    async fn data(&mut self, has_ended: bool) -> Vec<pb::DataReport> {
        match self.inspect().await {
            Ok(container) => self.data.report(&container, has_ended).await,
            Err(_) => Vec::new(),
        }
    }

    /// Reports the ports published in host mode, with the host port that was bound.
    async fn port_status(&self) -> Option<pb::PortStatus> {
        let container = self.context.engine.resolve(&self.name).ok()?;
        let bound = self.context.networks.ports(&container);
        let requested = &self.task.endpoint.as_ref()?.ports;
        let host_mode = requested
            .iter()
            .filter(|p| p.publish_mode == i32::from(pb::port_config::PublishMode::Host));
        let named = host_mode.clone().map(|p| (p.protocol, p.published_port));
        let mut taken = BTreeSet::from_iter(named);
        let ports: Vec<_> = host_mode
            .filter_map(|p| {
                let json = convert::ports_json(std::slice::from_ref(p))?.pop()?;
                let bindings = bound.get(&format!("{}/{}", json.target_port, json.protocol))?;
                let mut numbers = bindings.iter().flatten().flat_map(|b| b.host_port.parse());
                // Several ports may have one target.
                let published_port = numbers.find(|number: &u32| match p.published_port {
                    0 => taken.insert((p.protocol, *number)),
                    named => named == *number,
                })?;
                Some(pb::PortConfig {
                    published_port,
                    ..p.clone()
                })
            })
            .collect();
        (!ports.is_empty()).then_some(pb::PortStatus { ports })
    }
}

/// Fails if the container is unhealthy, or has exited with an error.
fn check(state: &State) -> Result<(), TaskError> {
    // The engine also calls a container unhealthy once it has exited.
    let is_unhealthy = state
        .health
        .as_ref()
        .is_some_and(|h| h.status == "unhealthy");
    if state.running && is_unhealthy {
        return Err(TaskError::Fatal("task: unhealthy container".into()));
    }
    if !state.running && state.exit_code != 0 {
        return Err(exited(state));
    }
    Ok(())
}

fn removed() -> TaskError {
    TaskError::Fatal("task: container was removed".into())
}

fn exited(state: &State) -> TaskError {
    let message = if state.error.is_empty() {
        format!("task: non-zero exit ({})", state.exit_code)
    } else {
        format!("task: non-zero exit ({}): {}", state.exit_code, state.error)
    };
    TaskError::Exit {
        code: i32::try_from(state.exit_code).unwrap_or(-1),
        message,
    }
}

fn fatal(e: Error) -> TaskError {
    TaskError::Fatal(e.message)
}

fn temporary(e: Error) -> TaskError {
    TaskError::Temporary(e.message)
}
