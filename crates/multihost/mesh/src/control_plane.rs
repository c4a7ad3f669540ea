//! The mesh as the control plane of this host's networks: every host can create, remove and use them.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use cnm::model::Scope;
use cnm::{ControlPlane, SharedNetwork};
use engine_types::network::{CreateOptions, Inspect, PeerInfo};
use engine_types::{Error, Result};
use futures_util::future::join_all;
use ipnet::IpNet;
use tokio::sync::watch;
use tokio::time::timeout;
use tracing::debug;

use crate::absence::Absence;
use crate::address::address;
use crate::answers::Question;
use crate::connection::Message;
use crate::connections::{ask, consult};
use crate::data_path::MTU;
use crate::local::Local;
use crate::new_network::Request;
use crate::node::Node;
use crate::records::Records;
use crate::running::Running;
use crate::search::{Search, Step};

/// How long a container waits for its network on a host that has just joined.
const PATIENCE: Duration = Duration::from_secs(5);

pub struct MeshControlPlane {
    /// `None` while this host has no identity in the mesh.
    pub running: watch::Receiver<Option<Running>>,
    pub absence: watch::Receiver<Option<Absence>>,
    pub local: Arc<Local>,
    /// Subnets that the administrator excludes.
    pub excluded: Vec<IpNet>,
    pub attached: watch::Sender<Attached>,
}

/// Network id and container id for each address given out. Includes starting containers, which have no endpoint yet.
pub type Attached = BTreeSet<(String, String)>;

impl MeshControlPlane {
    fn current(&self) -> Option<Arc<Node>> {
        let running = self.running.borrow();
        running.as_ref().map(|running| running.node.clone())
    }

    /// For the error, it asks the engine about its containers.
    fn node(&self) -> Result<Arc<Node>> {
        if let Some(node) = self.current() {
            return Ok(node);
        }
        let absence = self.absence.borrow().clone();
        Err(Error::unavailable(match absence {
            Some(absence) => absence.explain(&self.local),
            None => "this host is not in the mesh now: see pontoon doctor".into(),
        }))
    }

    /// Returns the node that gives a container its addresses.
    async fn node_for(&self, network: &str, container_id: &str) -> Result<Arc<Node>> {
        let absence = self.absence.borrow().clone();
        if let Some(absence) = absence {
            match (absence.restarting(&self.local), absence.node) {
                (Some(all), Some(former)) if all.contains_key(container_id) => return Ok(former),
                // Waiting would not help, and would hold up dockerd.
                (None, _) => return self.node(),
                _ => {}
            }
        }
        self.wait_for_network(network).await;
        self.node()
    }

    /// Returns false if the host has lost the identity that the container's address belongs to.
    fn note_attached(&self, node: &Arc<Node>, network_id: &str, container_id: &str) -> bool {
        // The identity cannot change while this is borrowed.
        let (running, absence) = (self.running.borrow(), self.absence.borrow());
        let former = absence.iter().flat_map(|absence| &absence.node);
        let mut nodes = running.iter().map(|now| &now.node).chain(former);
        let is_current = nodes.any(|now| Arc::ptr_eq(now, node));
        if is_current {
            let entry = (network_id.to_owned(), container_id.to_owned());
            self.attached.send_if_modified(|all| all.insert(entry));
        }
        is_current
    }

    /// Waits for a network that another host has created, if this one has just joined.
    async fn wait_for_network(&self, network: &str) {
        let wait = async {
            let mut running = self.running.clone();
            let joined = running.wait_for(Option::is_some).await.ok()?.clone()?;
            let mut records = joined.node.follow_records();
            let is_known = |records: &Arc<Records>| records.find_network(network).is_some();
            if joined.since.elapsed() < PATIENCE {
                records.wait_for(is_known).await.ok()?;
            }
            Some(())
        };
        let _ = timeout(PATIENCE, wait).await;
    }
}

pub fn networks_of(node: &Node) -> Vec<Inspect> {
    let records = node.records();
    let networks = records.live_networks().map(|(id, record)| {
        let mut shown = record.network.inspect(Scope::Global);
        shown.name = records.network_name(id);
        shown
    });
    networks.collect()
}

fn failed(error: anyhow::Error) -> Error {
    Error::system(format!("{error:#}"))
}

fn not_found(network: &str) -> Error {
    Error::not_found(format!("network {network} not found"))
}

#[async_trait]
impl ControlPlane for MeshControlPlane {
    fn is_manager(&self) -> bool {
        true
    }

    fn excludes_swarm(&self) -> Option<&'static str> {
        Some("this host is in a mesh, which excludes swarm mode: start the daemon without --mesh")
    }

    fn id_if_renamable(&self, name: &str) -> Option<String> {
        let records = self.current()?.records();
        let id = &records.find_network(name)?.network.id;
        (records.network_name(id) == name).then(|| id.clone())
    }

    async fn list(&self) -> Result<Vec<Inspect>> {
        Ok(self.current().map_or_default(|node| networks_of(&node)))
    }

    async fn create(&self, name: &str, options: CreateOptions) -> Result<String> {
        let node = self.node()?;
        let mut hosts = node.connected();
        hosts.insert(node.id);
        let request = Request {
            name: name.into(),
            options,
            avoid: self.excluded.clone(),
            routes: cnm::routes(),
        };
        // This finds the user's mistakes, with their kinds.
        request.plan(&node.records(), MTU)?;
        // Hosts that create a network of one name at the same time all ask the same host.
        let records = node.records();
        let first = records.members().find(|(id, _)| hosts.contains(id));
        let question = Question::Create(Box::new(request), hosts);
        let mut created =
            consult::<Option<String>>(&node, first.map_or(node.id, |(id, _)| id), &question).await;
        if created.is_err() {
            created = consult(&node, node.id, &question).await;
        }
        created
            .map_err(failed)?
            .ok_or_else(|| Error::conflict(format!("network with name {name} already exists")))
    }

    async fn remove(&self, id: &str) -> Result<()> {
        let node = self.node()?;
        let records = node.records();
        let network = records.find_network(id).ok_or_else(|| not_found(id))?;
        let name = records.network_name(id);
        let users = self
            .peers(id)
            .await
            .into_iter()
            .map(|peer| name_if_it_needs(&node, peer, id));
        let hosts = Vec::from_iter(join_all(users).await.into_iter().flatten());
        if !hosts.is_empty() {
            return Err(Error::forbidden(format!(
                "error while removing network: network {name} id {} has active endpoints on {}",
                network.network.id,
                hosts.join(", ")
            )));
        }
        let removed = node.change(|own| own.remove_network(id));
        removed.await.map_err(failed)
    }

    async fn attach(
        &self,
        network: &str,
        container_id: &str,
        addresses: Vec<String>,
    ) -> Result<(SharedNetwork, Vec<IpNet>)> {
        let node = self.node_for(network, container_id).await?;
        let records = node.records();
        let found = records
            .find_network(network)
            .ok_or_else(|| not_found(network))?;
        let shared = found.network.clone();
        // The controller resolves the beginning of an id, once no control plane knows such a name.
        if shared.id != network && records.network_name(&shared.id) != network {
            return Err(not_found(network));
        }
        let wanted: Vec<IpAddr> = addresses.iter().filter_map(|ip| ip.parse().ok()).collect();
        let search = Search::new(&shared.id, network, container_id, wanted);
        let given = find_addresses(&node, search).await?;
        if !self.note_attached(&node, &shared.id, container_id) {
            return self.attach(network, container_id, addresses).await;
        }
        Ok((shared, given))
    }

    async fn detach(&self, network_id: &str, container_id: &str) -> Result<()> {
        let entry = (network_id.to_owned(), container_id.to_owned());
        self.attached.send_if_modified(|all| all.remove(&entry));
        let Some(node) = self.current() else {
            // Its addresses are not this host's any more.
            return Ok(());
        };
        let released = node.change(|own| own.release(network_id, container_id));
        released.await.map_err(failed)
    }

    async fn peers(&self, network_id: &str) -> Vec<PeerInfo> {
        let running = self.running.borrow().clone();
        let Some(Running {
            node, data_path, ..
        }) = running
        else {
            return Vec::new();
        };
        let gossip = data_path.gossip.lock().await;
        let peers = match &*gossip {
            Some(gossip) => gossip.agent.network_peers(network_id).await,
            None => Vec::new(),
        };
        let records = node.records();
        let name = |ip: IpAddr| {
            let mut members = records.members();
            members.find_map(|(_, host)| (ip == address(host.number)).then(|| host.name.clone()))
        };
        let peers = peers.into_iter().map(|peer| PeerInfo {
            name: name(peer.addr).unwrap_or(peer.name),
            ip: peer.addr.into(),
        });
        peers.collect()
    }
}

/// A host beside Docker has an anchor on each network, which is no reason to keep one.
async fn name_if_it_needs(node: &Node, peer: PeerInfo, network: &str) -> Option<String> {
    let records = node.records();
    let found = records
        .members()
        .find(|(_, host)| peer.ip.get() == Some(address(host.number).into()));
    let Some((host, _)) = found else {
        return Some(peer.name);
    };
    let needs = consult::<bool>(node, host, &Question::Needs(network.into())).await;
    needs.unwrap_or(true).then_some(peer.name)
}

async fn find_addresses(node: &Node, mut search: Search) -> Result<Vec<IpNet>> {
    loop {
        let connected = node.connected();
        let step = node
            .change(|own| search.step(own, &connected))
            .await
            .map_err(failed)?;
        let (owner, wish) = match step? {
            Step::Found(given) => return Ok(given),
            Step::Ask(owner, wish) => (owner, wish),
        };
        if let Err(error) = ask(node, owner, &Message::Give(wish)).await {
            let records = node.records();
            debug!(
                host = records.hosts.get(&owner).map(|host| &host.name),
                error = format!("{error:#}"),
                "cannot ask a mesh host for addresses"
            );
            search.note_unreachable(owner);
        }
    }
}
