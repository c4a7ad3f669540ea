//! The load of each node, and the recent failures of services on it.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::LazyLock;
use std::time::{Duration, SystemTime};

use raft_store::Id;
use swarm_wire::pb;
use swarm_wire::pb::port_config::PublishMode;

use crate::ext::TaskExt;

/// What the tasks on a node use. Computed from the tasks, not stored.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Load {
    /// Number of tasks by service.
    tasks: BTreeMap<Id, u64>,
    pub all_tasks: u64,
    pub nano_cpus: i64,
    pub memory: i64,
    /// Number of tasks by protocol and host port.
    ports: BTreeMap<(i32, u32), u64>,
    generic: Vec<pb::GenericResource>,
}

static IDLE: LazyLock<Load> = LazyLock::new(Load::default);

impl Load {
    pub fn service_tasks(&self, service: &str) -> u64 {
        self.tasks.get(&service.into()).copied().unwrap_or_default()
    }

    pub fn has_port(&self, port: &(i32, u32)) -> bool {
        self.ports.contains_key(port)
    }

    pub fn generic(&self) -> &[pb::GenericResource] {
        &self.generic
    }
}

#[derive(Clone, Default)]
pub struct Loads(BTreeMap<Id, Load>);

impl Loads {
    pub fn on(&self, node: &str) -> &Load {
        self.0.get(&node.into()).unwrap_or(&IDLE)
    }

    /// Returns the loads of nodes whose ids are in ascending order, without a search for each.
    pub fn on_each<'a>(&self, nodes: impl Iterator<Item = &'a Id>) -> impl Iterator<Item = &Load> {
        let mut loads = self.0.iter().peekable();
        nodes.map(move |node| {
            while loads.next_if(|(id, _)| *id < node).is_some() {}
            loads
                .next_if(|(id, _)| *id == node)
                .map_or(&*IDLE, |(_, load)| load)
        })
    }

    pub fn add(&mut self, task: &pb::Task) {
        if !uses_resources(task) {
            return;
        }
        let load = self.0.entry(task.node_id.as_str().into()).or_default();
        let (nano_cpus, memory) = reservation(task);
        load.nano_cpus = load.nano_cpus.saturating_add(nano_cpus);
        load.memory = load.memory.saturating_add(memory);
        for port in host_ports(task) {
            *load.ports.entry(port).or_default() += 1;
        }
        if task.should_run() {
            *load
                .tasks
                .entry(task.service_id.as_str().into())
                .or_default() += 1;
            load.all_tasks += 1;
        }
        load.generic
            .extend_from_slice(&task.assigned_generic_resources);
    }

    /// Undoes [`Self::add`]. Returns whether this released resources.
    pub fn remove(&mut self, task: &pb::Task) -> bool {
        let Some(load) = self
            .0
            .get_mut(&task.node_id.as_str().into())
            .filter(|_| uses_resources(task))
        else {
            return false;
        };
        let (nano_cpus, memory) = reservation(task);
        load.nano_cpus = load.nano_cpus.saturating_sub(nano_cpus);
        load.memory = load.memory.saturating_sub(memory);
        for port in host_ports(task) {
            decrease(&mut load.ports, &port);
        }
        if task.should_run() {
            let service = Id::from(task.service_id.as_str());
            load.all_tasks -= u64::from(load.tasks.contains_key(&service));
            decrease(&mut load.tasks, &service);
        }
        for resource in &task.assigned_generic_resources {
            if let Some(at) = load.generic.iter().position(|held| held == resource) {
                load.generic.swap_remove(at);
            }
        }
        if *load == *IDLE {
            self.0.remove(&task.node_id.as_str().into());
        }
        true
    }
}

fn decrease<K: Ord>(counts: &mut BTreeMap<K, u64>, key: &K) {
    if let Some(count) = counts.get_mut(key) {
        *count -= 1;
        if *count == 0 {
            counts.remove(key);
        }
    }
}

/// Whether the task is assigned to a node and has not ended.
fn uses_resources(task: &pb::Task) -> bool {
    !task.node_id.is_empty() && task.observed() >= pb::TaskState::Assigned && !task.ended()
}

/// Whether a changed task uses the same on the same node. What it uses is settled when it is assigned.
pub fn is_same(old: &pb::Task, new: &pb::Task) -> bool {
    old.node_id == new.node_id
        && uses_resources(old) == uses_resources(new)
        && old.should_run() == new.should_run()
}

pub fn reservation(task: &pb::Task) -> (i64, i64) {
    let resources = task.spec.as_ref().and_then(|spec| spec.resources.as_ref());
    let reserved = resources.and_then(|resources| resources.reservations.as_ref());
    reserved.map_or((0, 0), |reserved| {
        (reserved.nano_cpus, reserved.memory_bytes)
    })
}

pub fn host_ports(task: &pb::Task) -> BTreeSet<(i32, u32)> {
    let ports = task.endpoint.iter().flat_map(|endpoint| &endpoint.ports);
    ports
        .filter(|port| port.publish_mode() == PublishMode::Host && port.published_port != 0)
        .map(|port| (port.protocol, port.published_port))
        .collect()
}

/// A node is the last choice for a service that has failed there this often within the period (SwarmKit's numbers).
const MAX_FAILURES: usize = 5;
const FAILURE_PERIOD: Duration = Duration::from_secs(300);

/// Node, service and version of its spec.
type FailureKey = (String, String, Option<u64>);

/// Recent failures. A new leader starts without them, as in SwarmKit.
#[derive(Default)]
pub struct Failures(BTreeMap<FailureKey, VecDeque<SystemTime>>);

impl Failures {
    pub fn note(&mut self, task: &pb::Task, now: SystemTime) {
        self.0
            .retain(|_, times| times.back().is_some_and(|at| *at + FAILURE_PERIOD > now));
        let times = self.0.entry(failure_key(task, &task.node_id)).or_default();
        times.push_back(now);
        times.retain(|at| *at + FAILURE_PERIOD > now);
    }

    pub fn forget(&mut self, node: &str) {
        self.0.retain(|(on, _, _), _| on != node);
    }

    /// Returns the number of recent failures, or zero if there are only a few.
    pub fn weight(&self, task: &pb::Task, node: &str, now: SystemTime) -> usize {
        if self.0.is_empty() {
            return 0;
        }
        let times = self.0.get(&failure_key(task, node));
        let recent = times
            .into_iter()
            .flatten()
            .filter(|at| **at + FAILURE_PERIOD > now)
            .count();
        if recent < MAX_FAILURES { 0 } else { recent }
    }
}

fn failure_key(task: &pb::Task, node: &str) -> FailureKey {
    let version = task.spec_version.map(|version| version.index);
    (node.to_owned(), task.service_id.clone(), version)
}
