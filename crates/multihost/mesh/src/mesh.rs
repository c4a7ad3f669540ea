//! Starts a mesh, and answers the commands about its hosts.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use anyhow::{Context as _, Result};
use cnm::ControlPlane;
use cnm::model::Scope;
use engine_types::Error;
use engine_types::pontoon::{MeshAbsence, MeshHost, MeshHostState};
use futures_util::future::join_all;
use netstate::NetState;
use tokio::sync::{Mutex, watch};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tracing::warn;

use crate::absence::Absence;
use crate::address::address;
use crate::answers::Question;
use crate::connections::{any_answers, consult};
use crate::control_plane::{Attached, MeshControlPlane, networks_of};
use crate::local::{Containers, Local};
use crate::machine::Machine;
use crate::password;
use crate::running::{Running, Surroundings, Tasks};
use crate::state_file::{self, Identity};

const RETRY: Duration = Duration::from_secs(5);
const FAREWELL: Duration = Duration::from_secs(5);
const CHECK_EVERY: Duration = Duration::from_millis(250);
/// Time for the last endpoints of a host that somebody has added to go.
const ADMISSION: Duration = Duration::from_secs(30);
/// Time for gossip to notice that a removed host is cut off.
const SILENCE: Duration = Duration::from_secs(20);
/// Gossip keeps the names of a host for two seconds longer, in case it returns.
const LAST_NAMES: Duration = Duration::from_millis(2500);

pub struct Config {
    /// `<data-root>/mesh`
    pub dir: PathBuf,
    /// Hosts to join the mesh through: names or addresses, with or without a port.
    pub hosts: Vec<String>,
    pub password_file: PathBuf,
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
    absence: watch::Receiver<Option<Absence>>,
    is_admitted: Arc<AtomicBool>,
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
            excluded_interfaces: config.excluded_interfaces,
            secret,
            machine: Machine::read(Path::new("/")),
            tunnel: Arc::new(config.tunnel),
            stand_in: config.stand_in,
            local: local.clone(),
            kernel,
        };
        let identity = known.unwrap_or_else(Identity::generate);
        let mut current = None;
        let mut waits_for_disk = false;
        let (absent, absence) = watch::channel(None);
        if let Some(reason) = identity.loss(&around.machine) {
            absent.send_replace(Some(Absence {
                reason,
                former_id: identity.id,
                records: Arc::new(identity.records.clone()),
                node: None,
            }));
        } else {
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
            absence: absence.clone(),
            local: local.clone(),
            excluded: around.local.networks.excluded_subnets().to_vec(),
        };
        let plane: Arc<dyn ControlPlane> = Arc::new(plane);
        around
            .local
            .networks
            .set_control_plane(Scope::Global, Some(plane.clone()));
        sender.send_replace(current.as_ref().map(|(running, _)| running.clone()));
        let is_admitted = Arc::new(AtomicBool::new(false));
        let admitted = is_admitted.clone();
        let mut task = JoinSet::new();
        task.spawn(async move {
            if waits_for_disk {
                current = Some(keep_starting(&around, identity, &sender).await);
            }
            renew_identity(around, current, sender, absent, attached, &admitted).await;
        });
        Ok(Self {
            running,
            absence,
            is_admitted,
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

    /// Returns `None` while this host is not in the mesh.
    pub fn networks(&self) -> Option<Vec<engine_types::network::Inspect>> {
        Some(networks_of(&self.running().ok()?.node))
    }

    /// Says why this host is out of the mesh, if it has lost its identity.
    pub fn absence(&self) -> Option<MeshAbsence> {
        let absence = self.absence.borrow().clone()?;
        let is_listed = !absence.records.is_removed(absence.former_id);
        Some(MeshAbsence {
            reason: absence.reason.into(),
            listed_id: is_listed.then(|| absence.former_id.to_string()),
        })
    }

    /// Lets a host that has lost its identity join as a new one. Its containers must have stopped.
    pub async fn admit(&self) -> engine_types::Result<()> {
        let mut absence = self.absence.clone();
        self.is_admitted.store(true, Ordering::SeqCst);
        let joined = absence.wait_for(Option::is_none);
        let has_joined = matches!(timeout(ADMISSION, joined).await, Ok(Ok(_)));
        self.is_admitted.store(false, Ordering::SeqCst);
        if has_joined {
            return Ok(());
        }
        Err(Error::conflict(
            "this host cannot join: stop its containers on the mesh's networks, and see pontoon doctor",
        ))
    }

    /// Passes the addresses that one name has attached to another. Nobody else can take them in between.
    pub async fn pass_addresses(
        &self,
        network: &str,
        from: &str,
        to: &str,
    ) -> engine_types::Result<()> {
        if let Ok(running) = self.running() {
            let passed = running.node.change(|own| own.pass(network, from, to)).await;
            passed.map_err(|error| Error::system(format!("{error:#}")))?;
        }
        self.plane.detach(network, from).await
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
        if let Some(absence) = self.absence() {
            let Some(id) = absence.listed_id else {
                return Ok(());
            };
            return Err(Error::conflict(format!(
                "the mesh still lists its previous id. Unless that is the original of a clone, run: pontoon mesh rm {id}"
            )));
        }
        let Running {
            node, data_path, ..
        } = self.running()?;
        let connected = node.connected();
        let answered = timeout(FAREWELL, any_answers(&node, connected.clone())).await;
        // Otherwise this host would join as a new one.
        self.task.lock().await.shutdown().await;
        if let Some(gossip) = data_path.gossip.lock().await.take() {
            gossip.leave().await;
        }
        // Each host closes its tunnel to this one at once, so the replies may be lost.
        let told = connected
            .into_iter()
            .map(|host| consult::<bool>(&node, host, &Question::Leave));
        let _ = timeout(FAREWELL, join_all(told)).await;
        if answered != Ok(true) && node.records().members().count() > 1 {
            return Err(Error::unavailable(format!(
                "no other host has heard of it: run pontoon mesh rm {} on one of them",
                node.id
            )));
        }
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
                endpoint: endpoint.map_or_default(|endpoint| format!("{endpoint}{suffix}")),
                keys: path.map_or_default(|_| "session".into()),
                round_trip_us: { path.and_then(|path| path.round_trip) }
                    .map_or(0, |time| time.as_micros() as u64),
            }
        });
        let mut hosts: Vec<_> = hosts.collect();
        hosts.sort_by(|a, b| (&a.name, &a.id).cmp(&(&b.name, &b.id)));
        hosts
    }

    /// Removes a host that is gone for good. The others take over its addresses. Returns when its names are gone.
    pub async fn remove_host(&self, term: &str) -> engine_types::Result<()> {
        let Running {
            node, data_path, ..
        } = self.running()?;
        let records = node.records();
        let named = records
            .members()
            .filter(|(id, host)| host.name == term || id.to_string() == term);
        let mut named = named.map(|(id, host)| (id, address(host.number)));
        let (Some((id, address)), None) = (named.next(), named.next()) else {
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
        removed.map_err(|error| Error::system(format!("{error:#}")))?;
        // The stand-in of a stopped daemon has gossiped until now.
        let is_heard = async || {
            let gossip = data_path.gossip.lock().await;
            let Some(gossip) = &*gossip else { return false };
            let peers = gossip.agent.cluster_peers().await;
            peers.iter().any(|peer| peer.addr == address)
        };
        let forgotten = async {
            while is_heard().await {
                sleep(CHECK_EVERY).await;
            }
            sleep(LAST_NAMES).await;
        };
        let _ = timeout(SILENCE, forgotten).await;
        Ok(())
    }
}

/// Takes this host out of the mesh whenever it has lost its identity, and joins as a new host once it may.
async fn renew_identity(
    around: Surroundings,
    mut current: Option<(Running, Tasks)>,
    running: watch::Sender<Option<Running>>,
    absent: watch::Sender<Option<Absence>>,
    mut attached: watch::Receiver<Attached>,
    is_admitted: &AtomicBool,
) {
    let local = &around.local;
    let endpoints = local.networks.local_endpoints();
    loop {
        if let Some((former, tasks)) = current.take() {
            let reason = former.node.wait_for_lost_identity().await;
            absent.send_replace(Some(Absence {
                reason,
                former_id: former.node.id,
                records: former.node.records(),
                node: Some(former.node.clone()),
            }));
            running.send_replace(None);
            former.stop(tasks, &around).await;
        }
        let Some(absence) = absent.borrow().clone() else {
            return;
        };
        // Others may use the addresses of this host's containers by now.
        local.networks.withdraw_host().await;
        while local.containers.get().is_none() {
            sleep(CHECK_EVERY).await;
        }
        warn!(former_id = %absence.former_id, "{}", absence.explain(local));
        loop {
            let may_join = match absence.restarting(local) {
                Some(restarting) => restarting.is_empty(),
                None => is_admitted.load(Ordering::SeqCst),
            };
            // `attached` lacks the containers that were running before this daemon started.
            if may_join && endpoints.borrow().networks.is_empty() && attached.borrow().is_empty() {
                break;
            }
            local
                .networks
                .set_waiting("--mesh", Some(absence.explain(local)));
            sleep(CHECK_EVERY).await;
        }
        // A container may have got a former address just now.
        absent.send_replace(Some(Absence {
            node: None,
            ..absence
        }));
        if attached.wait_for(Attached::is_empty).await.is_err() {
            return;
        }
        current = Some(keep_starting(&around, Identity::generate(), &running).await);
        absent.send_replace(None);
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
