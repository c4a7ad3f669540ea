//! The driver's state: which network and sandbox each of Docker's ids stands for.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Instant, SystemTime};

use disk::Survives;
use disk::json::Record;
use engine_types::network::EndpointSettings;
use engine_types::{Error, Result};
use ipnet::IpNet;
use plugin_server::ObjectDir;
use policy::Labels;
use serde::{Deserialize, Serialize};
use tokio::sync::RwLock;

use crate::docker::Docker;

/// The name of both drivers, and of their address space.
pub const NAME: &str = "pontoon-mesh";

pub struct Config {
    pub data_root: PathBuf,
    pub exec_root: PathBuf,
    pub docker_socket: PathBuf,
    /// Returns the process id of a running dockerd.
    pub find_dockerd: fn() -> Option<String>,
}

/// A network of Docker's that leads to one of the mesh.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Binding {
    pub id: String,
    pub network: String,
    /// Only the hosts that ask for the network have it, and each of them keeps it from being removed.
    pub is_on_demand: bool,
    pub has_ipv6: bool,
    pub created: SystemTime,
}

impl Record for Binding {
    const FORMAT: u32 = 1;
}

/// An endpoint of Docker's.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Endpoint {
    pub id: String,
    pub binding: Binding,
    pub addresses: Vec<IpAddr>,
    pub settings: EndpointSettings,
    /// The file of its container's namespace, from `Join` on.
    pub netns: Option<PathBuf>,
}

impl Record for Endpoint {
    const FORMAT: u32 = 1;
}

impl Endpoint {
    pub fn sandbox(&self) -> Option<String> {
        self.netns.as_deref().map(sandbox_of)
    }
}

/// Returns what stands for a container's id in the controller. Docker tells a plugin only the namespace.
pub(crate) fn sandbox_of(netns: &Path) -> String {
    netns
        .file_name()
        .unwrap_or_default()
        .to_string_lossy()
        .into()
}

/// An address that the mesh holds between Docker's `RequestAddress` and `Join`.
pub(crate) struct Reservation {
    pub network: String,
    pub address: IpAddr,
    pub holder: String,
    pub since: Instant,
}

pub struct Driver {
    pub(crate) config: Config,
    pub(crate) networks: cnm::Controller,
    pub(crate) mesh: mesh::Mesh,
    pub(crate) docker: Docker,
    pub(crate) bindings: Records<Binding>,
    pub(crate) endpoints: Records<Endpoint>,
    /// Locked while an address passes from one holder to the next.
    pub(crate) reservations: tokio::sync::Mutex<Vec<Reservation>>,
    /// The mesh's network that each subnet was last requested for. `CreateNetwork` has only the subnet.
    pub(crate) requested: Mutex<BTreeMap<IpNet, String>>,
    /// The mesh's networks that this host has created for a network that Docker does not have yet.
    pub(crate) unbound: Mutex<BTreeSet<String>>,
    /// When Docker was asked for each sandbox's description. An older answer must not replace it.
    pub(crate) described: tokio::sync::Mutex<BTreeMap<String, Instant>>,
    /// By the image's id.
    pub(crate) image_labels: Mutex<BTreeMap<String, Labels>>,
    /// Plugin calls share it. Whoever removes endpoints without such a call has it alone.
    pub(crate) calls: RwLock<()>,
    /// Locked while Docker's networks are brought up to date.
    pub(crate) settling: tokio::sync::Mutex<Settling>,
}

#[derive(Default)]
pub(crate) struct Settling {
    /// The errors of the last attempt to update Docker's networks.
    pub problems: Vec<String>,
    pub has_left: bool,
}

impl Driver {
    pub(crate) fn open(
        config: Config,
        networks: cnm::Controller,
        mesh: mesh::Mesh,
    ) -> Result<Self> {
        Ok(Self {
            networks,
            mesh,
            docker: Docker::new(&config.docker_socket),
            bindings: Records::open(
                config.data_root.join("docker-networks"),
                Survives::PowerCut,
                |binding: &Binding| &binding.id,
            )?,
            endpoints: Records::open(
                config.exec_root.join("docker-endpoints"),
                Survives::Crash,
                |endpoint: &Endpoint| &endpoint.id,
            )?,
            reservations: Default::default(),
            requested: Mutex::default(),
            unbound: Mutex::default(),
            described: Default::default(),
            image_labels: Mutex::default(),
            calls: RwLock::default(),
            settling: Default::default(),
            config,
        })
    }

    pub(crate) fn binding(&self, id: &str) -> Result<Binding> {
        self.bindings.get(id).ok_or_else(|| {
            Error::not_found(format!(
                "network {id:.12} leads to no network of the mesh: remove it with docker network rm"
            ))
        })
    }
}

pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Records by id, in memory and in a file each.
pub(crate) struct Records<T> {
    files: ObjectDir<T>,
    all: Mutex<BTreeMap<String, T>>,
    id: fn(&T) -> &String,
}

impl<T: Record + Clone> Records<T> {
    fn open(dir: PathBuf, survives: Survives, id: fn(&T) -> &String) -> Result<Self> {
        let files = ObjectDir::open(dir, survives)?;
        let all = files
            .all()?
            .into_iter()
            .map(|record| (id(&record).clone(), record));
        Ok(Self {
            all: Mutex::new(all.collect()),
            files,
            id,
        })
    }

    pub fn get(&self, id: &str) -> Option<T> {
        lock(&self.all).get(id).cloned()
    }

    pub fn those(&self, is_wanted: impl Fn(&T) -> bool) -> Vec<T> {
        lock(&self.all)
            .values()
            .filter(|record| is_wanted(record))
            .cloned()
            .collect()
    }

    pub fn any(&self, is_wanted: impl Fn(&T) -> bool) -> bool {
        lock(&self.all).values().any(is_wanted)
    }

    pub fn put(&self, record: T) -> Result<()> {
        let id = (self.id)(&record).clone();
        self.files.write(&id, &record)?;
        lock(&self.all).insert(id, record);
        Ok(())
    }

    pub fn remove(&self, id: &str) -> Result<()> {
        let former = lock(&self.all).remove(id);
        former.map_or(Ok(()), |_| self.files.remove(id))
    }
}
