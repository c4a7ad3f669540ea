//! Starts a mesh, and answers the commands about its hosts.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use anyhow::{Context as _, Result};
use cnm::ControlPlane;
use cnm::model::Scope;
use engine_types::Error;
use engine_types::pontoon::{MeshHost, MeshHostState};
use futures_util::future::join_all;
use netstate::NetState;
use tokio::sync::{Mutex, watch};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tracing::warn;

use crate::address::address;
use crate::answers::Question;
use crate::connections::consult;
use crate::control_plane::{Attached, MeshControlPlane};
use crate::local::{Containers, Local};
use crate::password;
use crate::running::{Running, Surroundings, Tasks};
use crate::state_file::{self, Identity};

const RETRY: Duration = Duration::from_secs(5);
const FAREWELL: Duration = Duration::from_secs(5);

pub struct Config {
    /// `<data-root>/mesh`
    pub dir: PathBuf,
    /// Hosts to join the mesh through: names or addresses, with or without a port.
    pub hosts: Vec<String>,
    pub password_file: PathBuf,
    /// Keeps the packet keys for older hosts while the daemon restarts. It belongs on a file system in memory.
    pub key_file: PathBuf,
    /// See [`tunnel::Swarm::excluded_interfaces`].
    pub excluded_interfaces: Vec<String>,
    pub tunnel: tunnel::Supervisor,
    pub stand_in: stand_in::StandIn,
    /// Other hosts may ask for flows, policies and diagnoses. `None` if the user has not said.
    pub is_open: Option<bool>,
}

/// This host's part in a mesh.
#[derive(Clone)]
pub struct Mesh {
    /// `None` while this host has to join as a new one and cannot yet.
    running: watch::Receiver<Option<Running>>,
    local: Arc<Local>,
    plane: Arc<dyn ControlPlane>,
    task: Arc<Mutex<JoinSet<()>>>,
}

impl Mesh {
    /// Call it before containers are started: they may be on networks of the mesh. Hosts are connected in the background.
    pub async fn start(
        config: Config,
        networks: cnm::Controller,
        kernel: NetState,
    ) -> Result<Self> {
        disk::create_dirs(&config.dir, 0o700)
            .with_context(|| format!("cannot create {}", config.dir.display()))?;
        let known = state_file::load(&config.dir)?;
        let path = &config.password_file;
        let secret = password::read(path, known.is_some(), &config.hosts).await;
        let secret = secret
            .with_context(|| format!("cannot use --mesh-password-file {}", path.display()))?;
        let is_open_by_default = state_file::is_open_by_default(&config.dir, known.as_ref())?;
        let local = Arc::new(Local {
            networks,
            containers: OnceLock::new(),
            is_open: config.is_open.unwrap_or(is_open_by_default),
        });
        let around = Surroundings {
            dir: config.dir,
            hosts: config.hosts,
            key_file: config.key_file,
            excluded_interfaces: config.excluded_interfaces,
            secret,
            tunnel: Arc::new(config.tunnel),
            stand_in: config.stand_in,
            local: local.clone(),
            kernel,
        };
        let identity = known.unwrap_or_else(Identity::generate);
        let mut current = None;
        let mut waits_for_disk = false;
        if !identity.records.is_removed(identity.id) {
            match Running::start(&around, identity.clone()).await {
                Ok(started) => current = Some(started),
                // Users need the daemon to make room.
                Err(error) if disk::is_unwritable(&error) => waits_for_disk = true,
                Err(error) => return Err(error),
            }
        }
        let (sender, running) = watch::channel(None);
        let (attach, attached) = watch::channel(Attached::new());
        let plane = MeshControlPlane {
            attached: attach,
            running: running.clone(),
            excluded: around.local.networks.excluded_subnets().to_vec(),
        };
        let plane: Arc<dyn ControlPlane> = Arc::new(plane);
        around
            .local
            .networks
            .set_control_plane(Scope::Global, Some(plane.clone()));
        sender.send_replace(current.as_ref().map(|(running, _)| running.clone()));
        let mut task = JoinSet::new();
        task.spawn(async move {
            if waits_for_disk {
                current = Some(keep_starting(&around, identity, &sender).await);
            }
            renew_identity(around, current, sender, attached).await;
        });
        Ok(Self {
            running,
            local,
            plane,
            task: Arc::new(task.into()),
        })
    }

    /// Names the engine, once it runs.
    pub fn set_containers(&self, containers: Arc<dyn Containers>) {
        self.local.containers.get_or_init(|| containers);
    }

    pub fn control_plane(&self) -> &dyn ControlPlane {
        self.plane.as_ref()
    }

    pub(crate) fn running(&self) -> engine_types::Result<Running> {
        self.running
            .borrow()
            .clone()
            .ok_or_else(|| Error::unavailable("this host is not in the mesh now"))
    }

    /// This is false while a removed host waits to join again.
    pub fn is_member(&self) -> bool {
        self.running().is_ok()
    }

    /// Whether a user has removed the network. One that this host has not heard of does not count.
    pub fn is_removed(&self, network: &str) -> bool {
        let is_removed = |running: Running| {
            running
                .node
                .records()
                .networks
                .get(network)
                .is_some_and(|record| record.removed)
        };
        self.running().is_ok_and(is_removed)
    }

    /// Ends this host's part in the mesh. Fails if there are other hosts, and none has heard of that.
    pub async fn leave(&self) -> engine_types::Result<()> {
        let Running {
            node, data_path, ..
        } = self.running()?;
        let mut connected = node.connected();
        connected.retain(|id| node.records().takes_questions(*id));
        // Otherwise this host would join as a new one.
        self.task.lock().await.shutdown().await;
        if let Some(gossip) = data_path.gossip.lock().await.take() {
            gossip.leave().await;
        }
        if connected.is_empty() && node.records().members().count() > 1 {
            return Err(Error::unavailable(format!(
                "no other host has heard of it: run pontoon mesh rm {} on one of them",
                node.id
            )));
        }
        // Each host closes its tunnel to this one at once, so the replies may be lost.
        let told = connected
            .into_iter()
            .map(|host| consult::<bool>(&node, host, &Question::Leave));
        let _ = timeout(FAREWELL, join_all(told)).await;
        Ok(())
    }

    /// All hosts of the mesh, and how this one reaches them.
    pub async fn hosts(&self) -> Vec<MeshHost> {
        let running = self.running.borrow().clone();
        let Some(Running {
            node, data_path, ..
        }) = running
        else {
            return Vec::new();
        };
        let records = node.records();
        let paths = data_path.peers().await;
        let hosts = records.members().map(|(id, host)| {
            let address = address(host.number);
            let path = paths.get(&address);
            let endpoint = path.and_then(|path| path.endpoint);
            let is_over_tcp = path
                .and_then(|peer| peer.path.as_ref())
                .is_some_and(|path| path.kind == tunnel::PathKind::Tcp);
            let suffix = if is_over_tcp { "/tcp" } else { "" };
            MeshHost {
                id: id.to_string(),
                name: host.name.clone(),
                address: address.to_string(),
                state: match endpoint {
                    _ if id == node.id => MeshHostState::Own,
                    None => MeshHostState::Unreachable,
                    Some(_) if path.is_some_and(|path| path.relayed) => MeshHostState::Relayed,
                    Some(_) => MeshHostState::Direct,
                },
                endpoint: endpoint
                    .map(|endpoint| format!("{endpoint}{suffix}"))
                    .unwrap_or_default(),
                keys: path.map(|_| "session".into()).unwrap_or_default(),
                round_trip_us: { path.and_then(|path| path.round_trip) }
                    .map_or(0, |time| time.as_micros() as u64),
            }
        });
        let mut hosts: Vec<_> = hosts.collect();
        hosts.sort_by(|a, b| (&a.name, &a.id).cmp(&(&b.name, &b.id)));
        hosts
    }

    /// Removes a host that is gone for good. The others take over its addresses.
    pub async fn remove_host(&self, term: &str) -> engine_types::Result<()> {
        let node = self.running()?.node;
        let records = node.records();
        let named = records
            .members()
            .filter(|(id, host)| host.name == term || id.to_string() == term);
        let mut named = named.map(|(id, _)| id);
        let (Some(id), None) = (named.next(), named.next()) else {
            return Err(Error::not_found(format!(
                "no host {term} in the mesh, or several: `pontoon mesh ls` shows names and ids"
            )));
        };
        if id == node.id || node.connected().contains(&id) {
            return Err(Error::conflict(format!(
                "host {term} is running: stop its daemon first"
            )));
        }
        let removed = node.change(|own| own.remove_host(id)).await;
        removed
            .map(drop)
            .map_err(|error| Error::system(format!("{error:#}")))
    }
}

/// Joins the mesh as a new host whenever this one has lost its identity.
async fn renew_identity(
    around: Surroundings,
    mut current: Option<(Running, Tasks)>,
    running: watch::Sender<Option<Running>>,
    mut attached: watch::Receiver<Attached>,
) {
    let mut endpoints = around.local.networks.local_endpoints();
    loop {
        let reason = match &current {
            Some((running, _)) => running.node.wait_for_lost_identity().await,
            None => "it has been removed",
        };
        running.send_replace(None);
        if let Some((former, tasks)) = current.take() {
            former.stop(tasks, &around).await;
        }
        // Others may use the addresses of this host's containers by now.
        around.local.networks.withdraw_host().await;
        let containers: usize = {
            let local = endpoints.borrow();
            local.networks.values().map(BTreeMap::len).sum()
        };
        let containers = containers.max(attached.borrow().len());
        warn!(
            reason,
            containers,
            "this host joins the mesh as a new one, once its containers have left the mesh's networks"
        );
        // `attached` lacks the containers that were running before this daemon started.
        let left = endpoints.wait_for(|local| local.networks.is_empty());
        if left.await.is_err() || attached.wait_for(Attached::is_empty).await.is_err() {
            return;
        }
        current = Some(keep_starting(&around, Identity::generate(), &running).await);
    }
}

/// Starts this host's part in the mesh, however many attempts it takes.
async fn keep_starting(
    around: &Surroundings,
    identity: Identity,
    running: &watch::Sender<Option<Running>>,
) -> (Running, Tasks) {
    loop {
        match Running::start(around, identity.clone()).await {
            Ok(started) => {
                around.local.networks.set_waiting("--mesh", None);
                running.send_replace(Some(started.0.clone()));
                return started;
            }
            Err(error) => {
                let error = format!("{error:#}");
                warn!(error, "cannot join the mesh: trying again");
                around.local.networks.set_waiting("--mesh", Some(error));
                sleep(retry::jittered(RETRY)).await;
            }
        }
    }
}
