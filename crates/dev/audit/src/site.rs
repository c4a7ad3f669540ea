//! One snapshot of a lab.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::PathBuf;

use anyhow::{Context as _, Result, ensure};
use lab::{Host, Lab};

use crate::claims::{
    Container, Drift, Endpoint, Info, Listed, Membership, Network, Service, SwarmNode, Task, get,
};
use crate::kernel::{Namespace, namespaces_of};

/// So many containers of each host send packets, so that a dense host takes a bounded time.
const CLIENTS: usize = 12;

/// Additions to the audit, and the exceptions that a test names.
#[derive(Default)]
pub struct Scope {
    /// Names that may have existed, and have to be gone unless something has them now.
    pub names: Vec<String>,
    /// Host ports that may have been published, and have to be closed unless they are listed.
    pub ports: Vec<u16>,
    /// A client that reaches all hosts. Without one, each host tries its own ports.
    pub outside: Option<Host>,
    /// The hosts that are stopped, cut off or not ready. If their daemon answers, each is audited alone.
    pub absent: Vec<String>,
    /// The id of the container and the name of the network, for each `network connect` that has failed beside Docker.
    pub failed_connects: Vec<(String, String)>,
}

pub struct Site<'a> {
    pub(crate) scope: &'a Scope,
    /// The hosts whose daemon runs.
    pub nodes: Vec<Node>,
    /// Sentences about the hosts that are absent and not named, or named and not absent.
    pub(crate) gaps: Vec<String>,
    /// The containers of absent hosts. The others may still announce them and send them connections.
    pub(crate) strays: Vec<Namespace>,
    /// Without a manager, the services and tasks are unknown.
    pub(crate) has_manager: bool,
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
    /// The host's `/`.
    pub(crate) root: PathBuf,
    /// The host's containers are Docker's, on Pontoon's networks.
    pub(crate) beside_docker: bool,
    is_absent: bool,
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
            gaps: Vec::new(),
            strays: Vec::new(),
            has_manager: false,
            services: Vec::new(),
            tasks: Vec::new(),
        };
        for name in lab.hosts() {
            let host = lab.host(name)?;
            let is_absent = scope.absent.contains(&host.name);
            if is_absent {
                site.strays.extend(namespaces_of(&host)?);
            }
            let mut node = if root_of(&host).join("run/pontoon-mesh").exists() {
                observe_beside_docker(&host, scope)?
            } else if host.daemon_pid().is_some() || host.daemon_answers() {
                Node::observe(host)?
            } else {
                continue;
            };
            node.is_absent = is_absent;
            site.nodes.push(node);
        }
        let listed = site.ask_manager(lab)?;
        for name in lab.hosts() {
            let host = lab.host(name)?;
            let is_named = scope.absent.contains(&host.name);
            match site.absence(lab, &host, &listed) {
                Some(why) if !is_named => site.gaps.push(format!(
                    "{name} {why}: bring it back, or name it with `lab.without(&{name})`"
                )),
                None if is_named => site
                    .gaps
                    .push(format!("the test names {name} as absent, but it is not")),
                _ => {}
            }
        }
        Ok(site)
    }

    /// Reads the services and tasks, and returns the swarm's nodes.
    fn ask_manager(&mut self, lab: &Lab) -> Result<Vec<SwarmNode>> {
        let manager = self
            .present_nodes()
            .find(|node| node.membership.control_available && !lab.is_cut_off(&node.host.name));
        let Some(manager) = manager.map(|node| node.host.clone()) else {
            return Ok(Vec::new());
        };
        self.has_manager = true;
        self.services = get(&manager, "/services")?;
        self.tasks = get(&manager, "/tasks")?;
        // A service's labels count as those of its tasks.
        for container in self.nodes.iter_mut().flat_map(|node| &mut node.containers) {
            if let Some(service) = self.services.iter().find(|s| container.is_of(s)) {
                container.config.labels.extend(service.spec.labels.clone());
            }
        }
        get(&manager, "/nodes")
    }

    /// Says why a host cannot be audited together with the others.
    fn absence(&self, lab: &Lab, host: &Host, listed: &[SwarmNode]) -> Option<&'static str> {
        let Some(node) = self.nodes.iter().find(|node| node.host.name == host.name) else {
            let had_daemon = host.log().exists() || has_enabled_unit(host);
            return had_daemon.then_some("has lost its daemon");
        };
        if lab.is_cut_off(&host.name) {
            return Some("is cut off");
        }
        let is_ready = if self.has_manager || self.scope.absent.is_empty() {
            listed
                .iter()
                .any(|own| own.id == node.membership.node_id && own.status.state == "ready")
        } else {
            // The managers are among the absent hosts.
            node.membership.local_node_state == "active"
        };
        (node.is_in_swarm() && !is_ready).then_some("is not a ready node of the swarm")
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

    pub(crate) fn service_of(&self, container: &Container) -> Option<&Service> {
        self.services
            .iter()
            .find(|service| container.is_of(service))
    }

    pub(crate) fn pontoon_nodes(&self) -> impl Iterator<Item = &Node> {
        self.nodes.iter().filter(|node| node.is_pontoon())
    }

    pub(crate) fn present_nodes(&self) -> impl Iterator<Item = &Node> {
        self.nodes.iter().filter(|node| !node.is_absent)
    }

    /// Lists all sandboxes but those that an absent host has on shared networks.
    pub(crate) fn sandboxes(&self) -> impl Iterator<Item = Sandbox<'_>> {
        let all = self.nodes.iter().flat_map(Node::sandboxes);
        all.filter(|sandbox| !sandbox.is_stranded())
    }

    /// Lists the sandboxes that the audit sends packets from and to.
    pub(crate) fn probed(&self) -> impl Iterator<Item = Sandbox<'_>> {
        self.nodes
            .iter()
            .flat_map(|node| node.sandboxes().filter(Sandbox::is_open).take(CLIENTS))
    }
}

impl Node {
    fn observe(host: Host) -> Result<Self> {
        let version: serde_json::Value = get(&host, "/version")?;
        let is_pontoon = version.to_string().to_lowercase().contains("pontoon");
        let mut node = Self {
            drift: is_pontoon
                .then(|| get(&host, "/pontoon/drift"))
                .transpose()?,
            membership: get::<Info>(&host, "/info")?.swarm,
            networks: get(&host, "/networks")?,
            containers: Vec::new(),
            root: root_of(&host),
            beside_docker: false,
            is_absent: false,
            namespaces: BTreeMap::new(),
            host,
        };
        let images: Vec<Listed> = get(&node.host, "/images/json")?;
        for Listed { id, .. } in get::<Vec<_>>(&node.host, "/containers/json?all=1")? {
            let mut container: Container = get(&node.host, &format!("/containers/{id}/json"))?;
            // An image's labels count for no policy.
            if let Some(image) = images.iter().find(|image| image.id == container.image) {
                let labels = &mut container.config.labels;
                labels.retain(|key, value| image.labels.get(key) != Some(value));
            }
            let is_shared = container.host_config.network_mode.starts_with("container:")
                || container.network_settings.networks.contains_key("host");
            if container.runs() && !is_shared {
                node.namespaces
                    .insert(id, Namespace::read(node.process_of(&container))?);
            }
            node.containers.push(container);
        }
        Ok(node)
    }

    pub(crate) fn is_pontoon(&self) -> bool {
        self.drift.is_some()
    }

    /// Docker's nodes announce no IPv6 addresses.
    pub(crate) fn announces(&self, address: IpAddr) -> bool {
        self.is_pontoon() || address.is_ipv4()
    }

    /// Returns the folder of a container's process in `/proc`.
    pub(crate) fn process_of(&self, container: &Container) -> PathBuf {
        self.root.join(format!("proc/{}", container.state.pid))
    }

    /// Lists the networks on which the host itself has an address.
    pub(crate) fn exposed(&self) -> impl Iterator<Item = &Network> {
        let own: Vec<Endpoint> = get(&self.host, "/pontoon/exposed").unwrap_or_default();
        self.networks
            .iter()
            .filter(move |network| own.iter().any(|own| own.network_id == network.id))
    }

    pub(crate) fn is_in_swarm(&self) -> bool {
        self.membership.local_node_state != "inactive"
    }

    pub(crate) fn is_on_gateway_bridge(&self, address: IpAddr) -> bool {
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

    /// Whether the audit knows that packets reach the sandbox, if its policy allows them.
    pub fn is_open(&self) -> bool {
        self.container.state.status == "running"
            && !self.is_stranded()
            && self
                .endpoints()
                .iter()
                .all(|(_, network)| network.is_modelled())
    }

    fn is_stranded(&self) -> bool {
        self.node.is_absent
            && self
                .endpoints()
                .iter()
                .any(|(_, network)| network.scope != "local")
    }

    pub fn address_on(&self, network: &Network, is_ipv6: bool) -> Option<IpAddr> {
        let mut addresses = self.container.endpoint_on(&network.id)?.addresses();
        addresses.find(|own| own.is_ipv6() == is_ipv6 && self.node.announces(*own))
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

fn root_of(host: &Host) -> PathBuf {
    let systemd = host.system_pid();
    systemd.map_or("/".into(), |pid| format!("/proc/{pid}/root").into())
}

/// Whether the host has a systemd that is to run Pontoon's engine.
fn has_enabled_unit(host: &Host) -> bool {
    let root = host.system_root();
    let link = root.join("etc/systemd/system/multi-user.target.wants/pontoon.service");
    // The removal of a package leaves the link, but not the unit.
    let unit = std::fs::read_link(link).unwrap_or_default();
    unit.strip_prefix("/")
        .is_ok_and(|unit| root.join(unit).exists())
}

/// Describes a host that keeps Docker as if it had Pontoon's engine: each network of the driver stands for the mesh's overlay.
fn observe_beside_docker(host: &Host, scope: &Scope) -> Result<Node> {
    let root = root_of(host);
    let mut node = Node::observe(host.with_socket(root.join("run/docker.sock")))?;
    // After a failed `network connect`, dockerd deletes the endpoint but leaves it in the container's record.
    for listed in &node.networks {
        let network: Network = get(&node.host, &format!("/networks/{}", listed.id))?;
        for container in &mut node.containers {
            if container.runs()
                && !network.containers.contains_key(&container.id)
                && container
                    .network_settings
                    .networks
                    .remove(&network.name)
                    .is_some()
            {
                let connect = (container.id.clone(), network.name.clone());
                ensure!(
                    scope.failed_connects.contains(&connect),
                    "{}{}: dockerd has lost its endpoint on network {}, and the test names no failed connect",
                    host.name,
                    container.name,
                    network.name
                );
            }
        }
    }
    node.host = host.with_socket(root.join("run/pontoon.sock"));
    node.drift = Some(get(&node.host, "/pontoon/drift")?);
    node.beside_docker = true;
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
    Ok(node)
}
