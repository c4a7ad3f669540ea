//! One snapshot of a lab.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use lab::{Host, Lab};

use crate::claims::{
    Container, Drift, Endpoint, Info, Listed, Membership, Network, Service, SwarmNode, Task, get,
    steers_traffic,
};
use crate::kernel::Namespace;

/// So many containers of each host send packets, so that a dense host takes a bounded time.
const CLIENTS: usize = 12;

/// Names, ports and a client that a test adds to the audit.
#[derive(Default)]
pub struct Scope {
    /// Names that may have existed, and have to be gone unless something has them now.
    pub names: Vec<String>,
    /// Host ports that may have been published, and have to be closed unless they are listed.
    pub ports: Vec<u16>,
    /// A client that reaches all hosts. Without one, each host tries its own ports.
    pub outside: Option<Host>,
}

pub struct Site<'a> {
    pub(crate) scope: &'a Scope,
    /// The hosts whose daemon runs.
    pub nodes: Vec<Node>,
    /// All daemons are Pontoon's, run and reach each other. Otherwise each host is audited alone.
    pub is_whole: bool,
    pub services: Vec<Service>,
    pub tasks: Vec<Task>,
}

pub struct Node {
    pub host: Host,
    pub containers: Vec<Container>,
    pub(crate) networks: Vec<Network>,
    pub(crate) membership: Membership,
    /// `None` for Docker's daemon.
    pub(crate) drift: Option<Drift>,
    /// The `/` of a host whose containers are Docker's, on Pontoon's networks.
    pub(crate) beside_docker: Option<PathBuf>,
    namespaces: BTreeMap<String, Namespace>,
}

/// A running container with a network namespace of its own.
#[derive(Clone, Copy)]
pub(crate) struct Sandbox<'a> {
    pub node: &'a Node,
    pub container: &'a Container,
    pub namespace: &'a Namespace,
}

impl<'a> Site<'a> {
    pub fn observe(lab: &Lab, scope: &'a Scope) -> Result<Self> {
        let mut site = Self {
            scope,
            nodes: Vec::new(),
            is_whole: !lab.loses_packets(),
            services: Vec::new(),
            tasks: Vec::new(),
        };
        for name in lab.hosts() {
            let host = lab.host(name)?;
            if host.daemon_pid().is_some() {
                site.nodes.push(Node::observe(host, Path::new("/"))?);
            } else if let Some(node) = observe_beside_docker(&host)? {
                site.nodes.push(node);
            } else if host.log().exists() {
                site.is_whole = false;
            }
        }
        let members = Vec::from_iter(site.nodes.iter().filter(|node| node.is_in_swarm()));
        let mut ready: Vec<SwarmNode> = Vec::new();
        if site.is_whole
            && let Some(manager) = members
                .iter()
                .find(|node| node.membership.control_available)
        {
            site.services = get(&manager.host, "/services")?;
            site.tasks = get(&manager.host, "/tasks")?;
            ready = get(&manager.host, "/nodes")?;
            ready.retain(|node| node.status.state == "ready");
        }
        site.is_whole &= members.iter().all(|member| {
            ready
                .iter()
                .any(|node| node.id == member.membership.node_id)
        });
        site.is_whole &= site.nodes.iter().all(|node| node.drift.is_some());
        Ok(site)
    }

    /// Counts the repairs of all daemons since their starts.
    pub fn repairs(&self) -> u64 {
        self.nodes
            .iter()
            .flat_map(|node| &node.drift)
            .map(|drift| drift.healed)
            .sum()
    }

    pub fn containers(&self) -> impl Iterator<Item = &Container> {
        self.nodes.iter().flat_map(|node| &node.containers)
    }

    pub(crate) fn pontoon_nodes(&self) -> impl Iterator<Item = &Node> {
        self.nodes.iter().filter(|node| node.drift.is_some())
    }

    pub(crate) fn sandboxes(&self) -> impl Iterator<Item = Sandbox<'_>> {
        self.pontoon_nodes().flat_map(Node::sandboxes)
    }

    /// Lists the sandboxes that the audit sends packets from and to.
    pub(crate) fn probed(&self) -> impl Iterator<Item = Sandbox<'_>> {
        self.pontoon_nodes()
            .flat_map(|node| node.sandboxes().filter(|s| self.is_open(s)).take(CLIENTS))
    }

    /// Whether the audit knows that the sandbox takes and answers packets.
    pub(crate) fn is_open(&self, sandbox: &Sandbox) -> bool {
        let container = sandbox.container;
        let mut services = self
            .services
            .iter()
            .filter(|service| container.is_of(service));
        let is_known = |network: &Network| {
            network.is_modelled()
                && !steers_traffic(&network.labels)
                && !steers_traffic(&network.options)
                && (self.is_whole || network.scope == "local")
        };
        container.state.status == "running"
            && !steers_traffic(&container.config.labels)
            && !services.any(|service| steers_traffic(&service.spec.labels))
            && sandbox
                .endpoints()
                .iter()
                .all(|(_, network)| is_known(network))
    }
}

impl Node {
    fn observe(host: Host, root: &Path) -> Result<Self> {
        let version: serde_json::Value = get(&host, "/version")?;
        let is_pontoon = version.to_string().to_lowercase().contains("pontoon");
        let mut node = Self {
            drift: is_pontoon
                .then(|| get(&host, "/pontoon/drift"))
                .transpose()?,
            membership: get::<Info>(&host, "/info")?.swarm,
            networks: get(&host, "/networks")?,
            containers: Vec::new(),
            beside_docker: None,
            namespaces: BTreeMap::new(),
            host,
        };
        for Listed { id } in get::<Vec<_>>(&node.host, "/containers/json?all=1")? {
            let container: Container = get(&node.host, &format!("/containers/{id}/json"))?;
            let is_shared = container.host_config.network_mode.starts_with("container:")
                || container.network_settings.networks.contains_key("host");
            if container.runs() && !is_shared {
                node.namespaces.insert(
                    id,
                    Namespace::read(root.join(format!("proc/{}", container.state.pid)))?,
                );
            }
            node.containers.push(container);
        }
        Ok(node)
    }

    /// Lists the networks on which the host itself has an address. Older releases lack that route.
    pub(crate) fn exposed(&self) -> impl Iterator<Item = &Network> {
        let own: Vec<Endpoint> = get(&self.host, "/pontoon/exposed").unwrap_or_default();
        self.networks
            .iter()
            .filter(move |network| own.iter().any(|own| own.network_id == network.id))
    }

    pub(crate) fn is_in_swarm(&self) -> bool {
        self.membership.local_node_state != "inactive"
    }

    pub(crate) fn is_on_gateway_bridge(&self, address: std::net::IpAddr) -> bool {
        self.networks
            .iter()
            .any(|network| network.name == "docker_gwbridge" && network.contains(address))
    }

    pub(crate) fn sandboxes(&self) -> impl Iterator<Item = Sandbox<'_>> {
        self.containers.iter().filter_map(|container| {
            Some(Sandbox {
                node: self,
                container,
                namespace: self.namespaces.get(&container.id)?,
            })
        })
    }
}

impl<'a> Sandbox<'a> {
    /// Lists the endpoints in the order in which Docker takes them for the default route.
    pub fn endpoints(&self) -> Vec<(&'a Endpoint, &'a Network)> {
        let networks = self.node.networks.iter();
        let mut all = Vec::from_iter(
            networks
                .filter_map(|network| Some((self.container.endpoint_on(&network.id)?, network))),
        );
        all.sort_by_key(|(endpoint, network)| {
            (
                Reverse(endpoint.gw_priority),
                network.internal,
                Reverse(endpoint.gateways().count()),
                &network.name,
            )
        });
        all
    }

    /// Returns the endpoint on a network of `other`. A swarm's bridge is another one on each host.
    pub fn endpoint_beside(&self, other: &Self, network: &Network) -> Option<&'a Endpoint> {
        if network.driver == "bridge" && self.node.host.name != other.node.host.name {
            return None;
        }
        self.container.endpoint_on(&network.id)
    }
}

impl std::fmt::Display for Sandbox<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}{}", self.node.host.name, self.container.name)
    }
}

/// Describes a host that keeps Docker as if it had Pontoon's engine: each network of the driver stands for the mesh's overlay.
fn observe_beside_docker(host: &Host) -> Result<Option<Node>> {
    let systemd = std::fs::read_to_string(host.dir().join("system.pid")).unwrap_or_default();
    let root = PathBuf::from(format!("/proc/{}/root", systemd.trim()));
    if !root.join("run/pontoon-mesh").exists() {
        return Ok(None);
    }
    let mut node = Node::observe(host.with_socket(root.join("run/docker.sock")), &root)?;
    // After a failed `network connect`, dockerd deletes the endpoint but leaves it in the container's record.
    for listed in &node.networks {
        let network: Network = get(&node.host, &format!("/networks/{}", listed.id))?;
        for container in &mut node.containers {
            if container.runs() && !network.containers.contains_key(&container.id) {
                container.network_settings.networks.remove(&network.name);
            }
        }
    }
    node.host = host.with_socket(root.join("run/pontoon.sock"));
    node.drift = Some(get(&node.host, "/pontoon/drift")?);
    node.beside_docker = Some(root);
    for container in &mut node.containers {
        for endpoint in container.network_settings.networks.values_mut() {
            // The first name is the container's, which Docker does not store again after a rename.
            endpoint.dns_names = endpoint.dns_names.iter().skip(1).cloned().collect();
        }
    }
    let mut of_mesh: Vec<Network> = get(&node.host, "/networks")?;
    for network in &mut node.networks {
        let Some(term) = network.ipam.options.get("mesh") else {
            continue;
        };
        let shared = of_mesh
            .extract_if(.., |shared| [&shared.id, &shared.name].contains(&term))
            .next();
        let shared = shared.with_context(|| {
            format!(
                "{}: the mesh lacks Docker's network {}",
                host.name, network.name
            )
        })?;
        for container in &mut node.containers {
            if let Some(endpoint) = container.network_settings.networks.get_mut(&network.name) {
                endpoint.network_id.clone_from(&shared.id);
            }
        }
        *network = shared;
    }
    Ok(Some(node))
}
