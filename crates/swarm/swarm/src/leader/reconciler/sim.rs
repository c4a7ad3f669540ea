//! Simulates a swarm without Raft, network or clock: the reconciler, and agents that move tasks from state to state.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, SystemTime};

use raft_store::{Kind, State, Tx};
use swarm_wire::pb;
use swarm_wire::pb::service_spec::Mode;
use swarm_wire::pb::{TaskState, node_spec::Availability, node_status};

use super::Reconciler;
use crate::allocator::Allocator;
use crate::ext::{NetworkExt, NodeExt, TaskExt};
use crate::pass::Pass;

pub struct Simulation {
    pub state: State,
    pub reconciler: Reconciler,
    pub now: SystemTime,
    ids: u64,
    /// When the reconciler has to run again.
    pub next_run: Option<SystemTime>,
    /// Images whose tasks fail as soon as they are running.
    pub failing_images: BTreeSet<String>,
}

impl Simulation {
    pub fn new(nodes: usize) -> Self {
        let mut simulation = Self {
            state: State::default(),
            reconciler: Reconciler::default(),
            now: SystemTime::UNIX_EPOCH + Duration::from_secs(1_000_000),
            ids: 0,
            next_run: None,
            failing_images: BTreeSet::new(),
        };
        simulation.tx(|tx| {
            tx.create(pb::Cluster {
                id: "cluster".into(),
                ..Default::default()
            })
        });
        simulation.network("ingress", |spec| spec.ingress = true);
        for n in 1..=nodes {
            simulation.node(&format!("n{n}"), |_| {});
        }
        simulation
    }

    pub fn tx<T>(&mut self, f: impl FnOnce(&mut Tx) -> Result<T, raft_store::Error>) -> T {
        let mut tx = Tx::new(self.state.clone(), self.now);
        let value = f(&mut tx).unwrap();
        self.state = self.state.commit(tx).unwrap();
        value
    }

    pub fn network(&mut self, id: &str, f: impl FnOnce(&mut pb::NetworkSpec)) {
        let mut spec = pb::NetworkSpec {
            annotations: Some(named(id)),
            ..Default::default()
        };
        f(&mut spec);
        let network = pb::Network {
            id: id.into(),
            spec: Some(spec),
            ..Default::default()
        };
        self.tx(|tx| tx.create(network));
    }

    pub fn node(&mut self, id: &str, f: impl FnOnce(&mut pb::Node)) {
        let mut node = pb::Node {
            id: id.into(),
            spec: Some(pb::NodeSpec::default()),
            status: Some(pb::NodeStatus {
                state: node_status::State::Ready.into(),
                ..Default::default()
            }),
            ..Default::default()
        };
        f(&mut node);
        self.tx(|tx| tx.create(node));
    }

    /// Creates a replicated service with image `a`; `f` may change its spec.
    pub fn service(&mut self, id: &str, replicas: u64, f: impl FnOnce(&mut pb::ServiceSpec)) {
        let mut spec = pb::ServiceSpec {
            annotations: Some(named(id)),
            task: Some(pb::TaskSpec::default()),
            mode: Some(Mode::Replicated(pb::ReplicatedService { replicas })),
            ..Default::default()
        };
        set_image(&mut spec, "a");
        f(&mut spec);
        let service = pb::Service {
            id: id.into(),
            spec: Some(spec),
            spec_version: Some(pb::Version::default()),
            ..Default::default()
        };
        self.tx(|tx| tx.create(service));
    }

    pub fn update_service(&mut self, id: &str, f: impl FnOnce(&mut pb::ServiceSpec)) {
        self.tx(|tx| {
            let mut service = tx.state().services[id].as_ref().clone();
            let spec = service.spec.get_or_insert_default();
            let old = spec.clone();
            f(spec);
            service.previous_spec = Some(old);
            service.previous_spec_version = service.spec_version;
            service.spec_version = service.meta.as_ref().unwrap().version;
            service.update_status = None;
            tx.update(service)
        });
    }

    pub fn change_node(&mut self, id: &str, f: impl FnOnce(&mut pb::Node)) {
        self.tx(|tx| {
            let mut node = tx.state().nodes[id].as_ref().clone();
            f(&mut node);
            tx.update(node)
        });
    }

    pub fn set_node_state(&mut self, id: &str, state: node_status::State) {
        self.change_node(id, |node| {
            node.status.get_or_insert_default().set_state(state)
        });
    }

    pub fn set_availability(&mut self, id: &str, availability: Availability) {
        self.change_node(id, |node| {
            node.spec
                .get_or_insert_default()
                .set_availability(availability)
        });
    }

    pub fn remove(&mut self, kind: Kind, id: &str) {
        self.tx(|tx| tx.remove(kind, id));
    }

    /// Runs the reconciler until it changes nothing more. Returns the number of commits.
    pub fn settle(&mut self) -> usize {
        for commits in 0..20 {
            if !self.pass() {
                return commits;
            }
        }
        panic!("the reconciler changes objects again and again");
    }

    /// Runs one pass of the reconciler. Returns whether it has changed something.
    pub fn pass(&mut self) -> bool {
        let mut tx = Tx::new(self.state.clone(), self.now);
        let ids = &mut self.ids;
        let mut new_id = || {
            *ids += 1;
            format!("t{ids:04}")
        };
        let next_run = self
            .reconciler
            .run(&mut Pass::new(&mut tx, self.now, &mut new_id));
        self.next_run = next_run.unwrap();
        let is_quiet = tx.is_empty();
        self.state = self.state.commit(tx).unwrap();
        self.reconciler.confirm();
        self.check();
        !is_quiet
    }

    /// Moves each task on a node that is up to its next state.
    pub fn step_agents(&mut self) {
        let failing_images = self.failing_images.clone();
        let now = self.now;
        self.tx(|tx| {
            let state = tx.state().clone();
            for node in state.nodes.values() {
                if node.state() != node_status::State::Ready {
                    continue;
                }
                for task in state.node_tasks(&node.id) {
                    let Some(next) = next_state(task, &failing_images) else {
                        continue;
                    };
                    let mut task = task.as_ref().clone();
                    let container = pb::task_status::RuntimeStatus::Container(Default::default());
                    let has_container = task.observed() >= TaskState::Ready;
                    task.status = Some(pb::TaskStatus {
                        state: next.into(),
                        runtime_status: has_container.then_some(container),
                        timestamp: Some(now.into()),
                        ..Default::default()
                    });
                    tx.update(task)?;
                }
            }
            Ok(())
        });
    }

    /// Runs reconciler and agents in turn until nothing changes or an hour has passed. Skips time in which nothing happens.
    pub fn run(&mut self) {
        let end = self.now + Duration::from_secs(3600);
        while self.now < end {
            let before = self.state.clone();
            self.settle();
            self.step_agents();
            self.settle();
            self.now += Duration::from_millis(1);
            if before.diff(&self.state).is_empty() {
                match self.next_run {
                    Some(at) => self.now = self.now.max(at),
                    None => return,
                }
            }
        }
    }

    pub fn advance(&mut self, seconds: u64) {
        self.now += Duration::from_secs(seconds);
    }

    /// Makes another manager the leader, which only knows the state.
    pub fn change_leader(&mut self) {
        self.reconciler = Reconciler::default();
    }

    pub fn tasks(&self, service: &str) -> Vec<&pb::Task> {
        self.state
            .service_tasks(service)
            .map(AsRef::as_ref)
            .collect()
    }

    /// Returns the tasks that are running and should run.
    pub fn running(&self, service: &str) -> Vec<&pb::Task> {
        let mut tasks = self.tasks(service);
        tasks.retain(|task| task.observed() == TaskState::Running && task.should_run());
        tasks
    }

    pub fn conditions(&self, service: &str) -> Vec<engine_types::overview::Kind> {
        let all = crate::conditions(&self.state, &self.state.services[service], self.now);
        all.iter().map(|condition| condition.kind).collect()
    }

    pub fn per_node(&self, service: &str) -> BTreeMap<String, usize> {
        let mut count = BTreeMap::new();
        for task in self.running(service) {
            *count.entry(task.node_id.clone()).or_default() += 1;
        }
        count
    }

    pub fn check(&self) {
        check(&self.state);
    }

    /// Checks that the allocator has in use exactly what a new leader would read from the state.
    pub fn check_leaks(&self) {
        let mut new_leader = Allocator::default();
        for change in State::default().diff(&self.state) {
            new_leader.handle_change(&change);
        }
        assert_eq!(self.reconciler.allocator.usage(), new_leader.usage());
    }
}

/// Checks the invariants that hold after every commit: no address, subnet, VNI or port is used twice. A successor may have
/// the fixed address of a task that has to stop.
pub fn check(state: &State) {
    let mut owners: BTreeMap<(String, String), String> = BTreeMap::new();
    let mut claim = |network: &str, address: &str, owner: String| {
        let address = address.split('/').next().unwrap_or_default().to_owned();
        if address.is_empty() {
            return;
        }
        if let Some(other) = owners.insert((network.to_owned(), address.clone()), owner.clone())
            && other != owner
        {
            panic!("{address} on {network} belongs to {other} and {owner}");
        }
    };
    let mut subnets: Vec<(ipnet::IpNet, &str)> = Vec::new();
    let mut vnis = BTreeMap::new();
    for network in state.networks.values().filter(|n| n.is_allocated()) {
        for config in network.ipam.iter().flat_map(|ipam| &ipam.configs) {
            claim(
                &network.id,
                &config.gateway,
                format!("gateway of {}", network.name()),
            );
            let subnet: ipnet::IpNet = config.subnet.parse().unwrap();
            for (other, id) in &subnets {
                assert!(
                    !other.contains(&subnet) && !subnet.contains(other),
                    "{id} overlaps {}",
                    network.id
                );
            }
            subnets.push((subnet, &network.id));
        }
        if let Some(list) = network
            .driver_state
            .as_ref()
            .and_then(|d| d.options.get(ipam::vxlan::IDS_OPTION))
        {
            for vni in list.split(',') {
                assert_eq!(
                    vnis.insert(vni, &network.id),
                    None,
                    "vni {vni} is used twice"
                );
            }
        }
    }
    let mut running = BTreeMap::new();
    for task in state.tasks.values().filter(|task| !task.ended()) {
        let waits = task.desired_state() == TaskState::Ready;
        for attachment in &task.networks {
            let network = &attachment.network.as_ref().unwrap().id;
            let address = &attachment.addresses[0];
            if !state.networks.contains_key(network) {
                continue;
            }
            claim(network, address, format!("tasks of {}", task.service_id));
            let options = &attachment.driver_attachment_opts;
            let fixed = options.contains_key("pontoon.ip");
            if !fixed || !waits && task.should_run() {
                let other = running.insert((network, address), &task.id);
                assert_eq!(other, None, "{address} is used twice: {}", task.id);
            }
        }
    }
    for node in state.nodes.values() {
        for attachment in &node.attachments {
            let network = &attachment.network.as_ref().unwrap().id;
            claim(
                network,
                &attachment.addresses[0],
                format!("node {}", node.id),
            );
        }
    }
    let mut ports = BTreeMap::new();
    for service in state.services.values() {
        for (network, address) in crate::allocator::reserved_addresses(service.as_ref()) {
            let owner = format!("tasks of {}", service.id);
            if state.networks.contains_key(&network) {
                claim(&network, &address.to_string(), owner);
            }
        }
        let endpoint = service.endpoint.clone().unwrap_or_default();
        for vip in &endpoint.virtual_ips {
            claim(
                &vip.network_id,
                &vip.addr,
                format!("service {}", service.id),
            );
        }
        for port in endpoint.ports.iter().filter(|port| port.publish_mode == 0) {
            let taken = ports.insert((port.protocol, port.published_port), &service.id);
            assert_eq!(
                taken, None,
                "port {} is published twice",
                port.published_port
            );
        }
    }
    for task in state
        .tasks
        .values()
        .filter(|task| task.observed() >= TaskState::Assigned)
    {
        assert!(!task.node_id.is_empty() || task.ended(), "{task:?}");
    }
}

fn next_state(task: &pb::Task, failing_images: &BTreeSet<String>) -> Option<TaskState> {
    let observed = task.observed();
    if observed < TaskState::Assigned || observed > TaskState::Running {
        return None;
    }
    if !task.should_run() {
        return Some(TaskState::Shutdown);
    }
    Some(match observed {
        TaskState::Assigned => TaskState::Accepted,
        TaskState::Accepted => TaskState::Preparing,
        TaskState::Preparing => TaskState::Ready,
        TaskState::Ready if task.desired_state() < TaskState::Running => return None,
        TaskState::Ready => TaskState::Starting,
        TaskState::Starting => TaskState::Running,
        _ if failing_images.contains(image(task.spec.as_ref()?)) => TaskState::Failed,
        _ if task.desired_state() == TaskState::Complete => TaskState::Complete,
        _ => return None,
    })
}

pub fn image(spec: &pb::TaskSpec) -> &str {
    match &spec.runtime {
        Some(pb::task_spec::Runtime::Container(container)) => &container.image,
        _ => "",
    }
}

pub fn set_image(spec: &mut pb::ServiceSpec, image: &str) {
    let container = pb::ContainerSpec {
        image: image.into(),
        ..Default::default()
    };
    spec.task.get_or_insert_default().runtime = Some(pb::task_spec::Runtime::Container(container));
}

pub fn set_replicas(spec: &mut pb::ServiceSpec, replicas: u64) {
    spec.mode = Some(Mode::Replicated(pb::ReplicatedService { replicas }));
}

pub fn join(spec: &mut pb::ServiceSpec, network: &str) {
    let task = spec.task.get_or_insert_default();
    task.networks.push(pb::NetworkAttachmentConfig {
        target: network.into(),
        ..Default::default()
    });
}

/// Joins a network with fixed addresses: one, or a range.
pub fn join_at(spec: &mut pb::ServiceSpec, network: &str, addresses: &str) {
    join(spec, network);
    let networks = &mut spec.task.get_or_insert_default().networks;
    for config in networks.iter_mut().filter(|n| n.target == network) {
        let option = ("pontoon.ip".to_owned(), addresses.to_owned());
        config.driver_attachment_opts.extend([option]);
    }
}

pub fn publish(spec: &mut pb::ServiceSpec, published_port: u32) {
    spec.endpoint
        .get_or_insert_default()
        .ports
        .push(pb::PortConfig {
            target_port: 80,
            published_port,
            ..Default::default()
        });
}

pub fn named(name: &str) -> pb::Annotations {
    pb::Annotations {
        name: name.into(),
        ..Default::default()
    }
}
