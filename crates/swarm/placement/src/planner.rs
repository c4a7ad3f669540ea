//! Asks the scheduler about containers that belong to no service.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::ops::RangeInclusive;

use engine_types::container::HostConfig;
use engine_types::reference::is_exact;
use engine_types::{Error, PortMap, Result};
use raft_store::State;
use serde::{Deserialize, Serialize};
use swarm::standalone::{Constraint, NodeLoads, Rank, Refusal};
use swarm_wire::pb;
use swarm_wire::pb::port_config::{Protocol, PublishMode};

use crate::compose::{self, Labels};

/// The share of its node that a container takes.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Usage {
    /// Containers of one group are spread like the tasks of one service.
    pub group: String,
    /// The limits. A node with room for them is preferred.
    pub nano_cpus: i64,
    pub memory: i64,
    pub reserved_memory: i64,
    pub ports: Vec<HostPorts>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct HostPorts {
    /// `None` stands for all addresses.
    pub address: Option<IpAddr>,
    pub protocol: String,
    pub numbers: RangeInclusive<u16>,
}

impl HostPorts {
    fn protocol(&self) -> i32 {
        match self.protocol.as_str() {
            "udp" => Protocol::Udp as i32,
            "sctp" => Protocol::Sctp as i32,
            _ => Protocol::Tcp as i32,
        }
    }

    /// Returns the first port that both want.
    fn conflict(&self, other: &Self) -> Option<(i32, u32)> {
        let first = self.numbers.start().max(other.numbers.start());
        let conflicts = self.protocol() == other.protocol()
            && self.address.zip(other.address).is_none_or(|(a, b)| a == b)
            && self.numbers.contains(first)
            && other.numbers.contains(first);
        conflicts.then_some((self.protocol(), u32::from(*first)))
    }

    fn contains(&self, port: &pb::PortConfig) -> bool {
        self.protocol() == port.protocol
            && u16::try_from(port.published_port).is_ok_and(|port| self.numbers.contains(&port))
    }
}

/// A snapshot of the swarm, in which one new container looks for a node.
pub struct Planner {
    state: State,
    loads: NodeLoads,
    /// The same, if all containers used up their limits.
    peak_loads: NodeLoads,
    wanted: Usage,
    /// The wanted ports that are in use on some node. Ranges are too long to list all others.
    contested: BTreeSet<(i32, u32)>,
}

impl Planner {
    /// Returns a planner that has counted all tasks.
    pub fn new(state: State, wanted: Usage) -> Result<Self> {
        let mut loads = NodeLoads::default();
        let mut contested = BTreeSet::new();
        for task in state.tasks.values() {
            loads.add(task);
            let ports = wanted.among(&task.endpoint);
            contested.extend(ports.map(|port| (port.protocol, port.published_port)));
        }
        for service in state.services.values() {
            let mut ports = wanted.among(&service.endpoint);
            if let Some(port) = ports.find(|port| port.publish_mode() == PublishMode::Ingress) {
                return Err(Error::conflict(format!(
                    "port {} is in use on all nodes: service {} publishes it in the routing mesh",
                    port.published_port,
                    service
                        .spec
                        .as_ref()
                        .and_then(|spec| spec.annotations.as_ref())
                        .map_or("", |a| &a.name)
                )));
            }
        }
        Ok(Self {
            state,
            peak_loads: loads.clone(),
            loads,
            wanted,
            contested,
        })
    }

    /// Counts a container that a node has already.
    pub fn add(&mut self, node_id: &str, usage: &Usage) {
        let mut wanted = self.wanted.ports.iter();
        let port = wanted.find_map(|a| usage.ports.iter().find_map(|b| a.conflict(b)));
        self.contested.extend(port);
        let reservation = usage.reservation();
        self.loads.add(&reservation.task(node_id, port.iter()));
        self.peak_loads.add(&usage.task(node_id, port.iter()));
    }

    /// Returns the nano CPUs and the bytes of memory that are reserved on a node.
    pub fn reserved(&self, node_id: &str) -> (i64, i64) {
        self.loads.reserved(node_id)
    }

    /// Ranks a node for the new container. An empty architecture fits all nodes.
    pub fn rank(&self, node_id: &str, architecture: &str) -> Result<Rank, Refusal> {
        let node = self.state.nodes.get(node_id).ok_or(Refusal::NotReady)?;
        // Its engine would refuse more CPUs than it has.
        let resources = node.description.as_ref().and_then(|d| d.resources.as_ref());
        if resources.is_some_and(|all| all.nano_cpus < self.wanted.nano_cpus) {
            return Err(Refusal::Resources);
        }
        let reservation = self.wanted.reservation();
        let mut task = reservation.task(node_id, self.contested.iter());
        if task.service_id.is_empty() {
            // Containers without a group are no replicas of each other.
            task.service_id = "new".into();
        }
        let placement = task
            .spec
            .get_or_insert_default()
            .placement
            .get_or_insert_default();
        placement.platforms.push(pb::Platform {
            architecture: architecture.to_owned(),
            os: String::new(),
        });
        self.loads.rank(&task, node)
    }

    pub fn has_room_for_limits(&self, node_id: &str) -> bool {
        let task = self.wanted.task(node_id, self.contested.iter());
        self.state
            .nodes
            .get(node_id)
            .is_some_and(|node| self.peak_loads.rank(&task, node).is_ok())
    }

    pub fn satisfies(&self, node_id: &str, constraint: &Constraint) -> bool {
        let node = self.state.nodes.get(node_id);
        node.is_some_and(|node| constraint.matches(node))
    }

    /// Returns a label of the node, or else of its engine.
    pub fn label(&self, node_id: &str, key: &str) -> Option<&String> {
        let node = self.state.nodes.get(node_id)?;
        let own = node
            .spec
            .as_ref()
            .and_then(|spec| spec.annotations.as_ref()?.labels.get(key));
        own.or_else(|| node.description.as_ref()?.engine.as_ref()?.labels.get(key))
    }

    /// Returns the name and the driver of the swarm's network that has this name or id.
    pub fn network(&self, reference: &str) -> Option<(String, &str)> {
        self.state.networks.values().find_map(|network| {
            let name = &network.spec.as_ref()?.annotations.as_ref()?.name;
            let driver = network.driver_state.as_ref().map_or("", |d| &d.name);
            is_exact(reference, &network.id, name).then(|| (name.clone(), driver))
        })
    }
}

impl Usage {
    pub fn of(host: &HostConfig, labels: &Labels) -> Self {
        let mut ports = Vec::new();
        for range in host.port_bindings.iter().flat_map(PortMap::ranges) {
            for binding in range.value.iter().flatten() {
                let Some(first @ 1..) = binding.exact() else {
                    continue;
                };
                let address = binding.host_ip.get();
                ports.push(HostPorts {
                    address: address.filter(|address| !address.is_unspecified()),
                    protocol: range.rest.trim_start_matches('/').to_owned(),
                    numbers: first..=first.saturating_add(range.count.saturating_sub(1)),
                });
            }
        }
        let project = labels.get(compose::PROJECT);
        let service = project.zip(labels.get(compose::SERVICE));
        let group = service.map(|(project, service)| format!("{project}/{service}"));
        Self {
            group: group.unwrap_or_default(),
            nano_cpus: host.resources.nano_cpus,
            memory: host.resources.memory.max(host.resources.memory_reservation),
            reserved_memory: host.resources.memory_reservation,
            ports,
        }
    }

    /// Returns the part of the share that no other container may count on.
    fn reservation(&self) -> Self {
        Self {
            nano_cpus: 0,
            memory: self.reserved_memory,
            ..self.clone()
        }
    }

    /// Returns the ports of a task or a service that this container publishes too.
    fn among<'a>(
        &self,
        endpoint: &'a Option<pb::Endpoint>,
    ) -> impl Iterator<Item = &'a pb::PortConfig> {
        let ports = endpoint.iter().flat_map(|endpoint| &endpoint.ports);
        ports.filter(|port| self.ports.iter().any(|own| own.contains(port)))
    }

    fn task<'a>(&self, node_id: &str, ports: impl Iterator<Item = &'a (i32, u32)>) -> pb::Task {
        let mut task = pb::Task {
            node_id: node_id.to_owned(),
            service_id: self.group.clone(),
            desired_state: pb::TaskState::Running as i32,
            ..Default::default()
        };
        task.status.get_or_insert_default().state = pb::TaskState::Running as i32;
        let resources = task
            .spec
            .get_or_insert_default()
            .resources
            .get_or_insert_default();
        let reserved = resources.reservations.get_or_insert_default();
        reserved.nano_cpus = self.nano_cpus.max(0);
        reserved.memory_bytes = self.memory.max(0);
        let ports = ports.map(|&(protocol, published_port)| pb::PortConfig {
            protocol,
            published_port,
            publish_mode: PublishMode::Host as i32,
            ..Default::default()
        });
        task.endpoint.get_or_insert_default().ports = ports.collect();
        task
    }
}
