//! Everything that runs as long as this host has one identity in the mesh.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Instant, SystemTime};

use anyhow::{Context as _, Result};
use netstate::NetState;
use tokio::net::TcpListener;
use tokio::task::JoinSet;
use tracing::{info, warn};

use crate::address::PORT;
use crate::data_path::DataPath;
use crate::local::Local;
use crate::machine::Machine;
use crate::member::Member;
use crate::node::Node;
use crate::secret::Secret;
use crate::state_file::Identity;
use crate::{connections, maintenance};

/// The settings and connections that stay when this host joins anew with another identity.
pub struct Surroundings {
    /// `<data-root>/mesh`
    pub dir: PathBuf,
    /// Hosts to join the mesh through, each with its port.
    pub hosts: Vec<String>,
    pub excluded_interfaces: Vec<String>,
    pub secret: Secret,
    pub machine: Machine,
    pub tunnel: Arc<tunnel::Supervisor>,
    pub stand_in: stand_in::StandIn,
    pub local: Arc<Local>,
    pub kernel: NetState,
}

#[derive(Clone)]
pub struct Running {
    pub node: Arc<Node>,
    pub data_path: Arc<DataPath>,
    /// When this host has joined.
    pub since: Instant,
}

/// Ends when it is dropped.
pub type Tasks = JoinSet<()>;

impl Running {
    pub async fn start(around: &Surroundings, identity: Identity) -> Result<(Self, Tasks)> {
        let networks = &around.local.networks;
        let mut member = identity.member();
        add_containers(&mut member, networks).await;
        let (dir, key) = (around.dir.clone(), identity.private_key);
        let public_key = key.public()?;
        let node = Arc::new(Node::new(
            dir,
            around.machine.clone(),
            member,
            &around.secret,
            key,
            around.local.clone(),
        )?);
        let random = rand::random();
        let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH)?;
        let introduce = |own: &mut Member| {
            let free = own.free_number(random);
            own.describe(|host| {
                host.name = cnm::host_name();
                // A copy must seem younger than its original, whatever its clock says.
                host.started = host.started.saturating_add(1).max(now.as_nanos() as u64);
                host.public_key = Some(public_key);
                host.tunnel.get_or_insert_default().started = host.started;
                if host.number == 0 {
                    host.number = free;
                }
            });
        };
        node.change(introduce).await?;
        let listener = listen().await?;
        let data_path = DataPath::new(
            node.clone(),
            networks.clone(),
            around.kernel.clone(),
            around.tunnel.clone(),
            around.stand_in.clone(),
            around.dir.join("packets"),
            around.excluded_interfaces.clone(),
        );
        let data_path = Arc::new(data_path);
        data_path.update().await?;
        let mut tasks = JoinSet::new();
        tasks.spawn(boxed::future(connections::listen(
            node.clone(),
            listener,
            around.tunnel.clone(),
        )));
        tasks.spawn(boxed::future(connections::follow_members(node.clone())));
        for host in &around.hosts {
            tasks.spawn(boxed::future(connections::follow_named(
                node.clone(),
                host.clone(),
            )));
        }
        tasks.spawn(boxed::future(data_path.clone().follow()));
        tasks.spawn(boxed::future(maintenance::share_addresses(node.clone())));
        tasks.spawn(boxed::future(maintenance::outdate_snapshots(node.clone())));
        tasks.spawn(boxed::future(maintenance::forget_networks(
            node.clone(),
            networks.clone(),
        )));
        info!(host = %node.id, address = %node.own_address(), "mesh started");
        let since = Instant::now();
        let running = Self {
            node,
            data_path,
            since,
        };
        Ok((running, tasks))
    }

    /// Cuts this host off from the others.
    pub async fn stop(self, mut tasks: Tasks, around: &Surroundings) {
        tasks.shutdown().await;
        if let Some(gossip) = self.data_path.gossip.lock().await.take() {
            gossip.leave().await;
        }
        if let Err(error) = around.tunnel.configure(None).await {
            let error = format!("{error:#}");
            warn!(error, "cannot stop the tunnel to other hosts of the mesh");
        }
    }
}

async fn listen() -> Result<TcpListener> {
    match TcpListener::bind(("::", PORT)).await {
        Ok(listener) => Ok(listener),
        // IPv6 may be disabled.
        Err(_) => { TcpListener::bind(("0.0.0.0", PORT)).await }
            .with_context(|| format!("cannot listen for other hosts of the mesh on port {PORT}")),
    }
}

/// Containers keep their addresses while the daemon restarts.
async fn add_containers(member: &mut Member, networks: &cnm::Controller) {
    let known: Vec<String> = member.records().networks.keys().cloned().collect();
    for network in known {
        let Ok(found) = networks.inspect(&network, false, "").await else {
            continue;
        };
        let containers: BTreeMap<_, _> = found.containers.unwrap_or_default();
        for (container, endpoint) in containers {
            let addresses = [endpoint.ipv4_address, endpoint.ipv6_address];
            let addresses = addresses.iter().filter_map(|address| address.get());
            let addresses: Vec<IpAddr> = addresses.map(|address| address.addr()).collect();
            member.add_container(&network, container, addresses);
        }
    }
}
