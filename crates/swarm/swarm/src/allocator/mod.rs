//! Allocates subnets and VNIs for networks, virtual addresses and published ports for services, addresses for tasks and nodes.
//!
//! ```text
//!   cluster's pools ─► network: subnet, gateway, VNI ─┬─► service: a virtual address in each network, published ports
//!                                                     ├─► task (NEW → PENDING): an address in each network
//!                                                     └─► node: an address in each network of its tasks
//! ```
//!
//! What is in use follows from the stored objects: a new leader first passes every object to [`Allocator::handle_change`]. When
//! an allocation fails, the reason is stored in the task's status, and it is tried again once something was released.

mod absent_workers;
mod address_check;
mod addresses;
mod fixed;
mod host_networks;
mod leases;
mod network_check;
mod networks;
mod nodes;
mod ports;
mod seats;
mod services;
mod subnets;
mod tasks;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::SystemTime;

use ipnet::IpNet;
use raft_store::{Change, Error, Kind, Object, State};
use swarm_wire::pb;

use crate::ext::{NetworkExt, NodeExt, SlotId, TaskExt, takes_same_tasks};
use crate::pass::Pass;
use absent_workers::{AbsentWorkers, names_its_addresses};
use ports::Ports;
use subnets::{Holder, Networks};

pub(crate) use address_check::check_addresses;
pub(crate) use addresses::{addresses_on, attachment_addresses, parse as parse_address};
pub(crate) use fixed::reserved as reserved_addresses;
pub use host_networks::host_networks;
pub(crate) use host_networks::reported_networks;
pub(crate) use leases::{ANSWER_LIFETIME, Answer, Request, is_waiting_for_plugin};
pub(crate) use network_check::{check_first_network, check_network, plan_with_plugins};
pub(crate) use subnets::request as network_request;

#[derive(Default)]
pub struct Allocator {
    networks: Networks,
    ports: Ports,
    pending: Work,
    /// Tasks whose nodes may lack an address in one of their networks.
    placed: Vec<Arc<pb::Task>>,
    /// Nodes whose lack of an address is in the log.
    reported_nodes: BTreeSet<String>,
    /// Objects whose allocation has failed. They are tried again when something was released.
    failed: Work,
    /// Nodes in `failed` that have changed since they failed.
    changed_nodes: BTreeSet<String>,
    /// A node has gone silent, so the fixed addresses of its tasks are free.
    has_freed_fixed_addresses: bool,
    /// Slots in which a task has stopped since the last run.
    vacated: BTreeSet<SlotId>,
    /// Why the allocation of a service has failed.
    failures: BTreeMap<String, String>,
    absent_workers: AbsentWorkers,
}

/// Ids of objects to allocate something for.
#[derive(Default)]
struct Work {
    networks: BTreeSet<String>,
    services: BTreeSet<String>,
    tasks: BTreeSet<String>,
    nodes: BTreeSet<String>,
}

impl Work {
    fn append(&mut self, other: &mut Self) {
        self.networks.append(&mut other.networks);
        self.services.append(&mut other.services);
        self.tasks.append(&mut other.tasks);
        self.nodes.append(&mut other.nodes);
    }
}

/// Whether a task was changed that keeps its addresses and its node: most changes are reports of its state.
fn uses_the_same(change: &Change) -> bool {
    let Change::Updated {
        old: Object::Task(old),
        new: Object::Task(new),
    } = change
    else {
        return false;
    };
    new.observed() != pb::TaskState::New
        && old.node_id == new.node_id
        && old.ended() == new.ended()
        && old.has_stopped() == new.has_stopped()
        && old.networks == new.networks
}

/// Whether the change is the allocator's own work on a node, which needs no second look.
fn has_only_gained_addresses(change: &Change) -> bool {
    let Change::Updated {
        old: Object::Node(old),
        new: Object::Node(new),
    } = change
    else {
        return false;
    };
    new.attachments.len() > old.attachments.len() && takes_same_tasks(old, new)
}

impl Allocator {
    /// Notes what an object uses now and whether it needs an allocation. Has to see all changes before [`Self::run`].
    pub fn handle_change(&mut self, change: &Change) {
        if uses_the_same(change) {
            return;
        }
        let removed = matches!(change, Change::Removed(_));
        match change.object() {
            Object::Cluster(cluster) => self.networks.set_pools(cluster),
            Object::Network(network) if removed => {
                self.pending
                    .nodes
                    .extend(self.networks.nodes_on(&network.id));
                self.networks.remove(&network.id);
            }
            Object::Network(network) => self.network_changed(network),
            Object::Service(service) => {
                let holder = (Kind::Service, service.id.clone());
                self.networks.set_used(
                    holder,
                    match removed {
                        true => BTreeSet::new(),
                        false => addresses::service_addresses(service),
                    },
                );
                self.ports.set_used(
                    &service.id,
                    match removed {
                        true => BTreeSet::new(),
                        false => ports::service_ports(service),
                    },
                );
                self.pending.services.insert(service.id.clone());
            }
            Object::Task(task) => self.task_changed(task, removed),
            Object::Node(node) => {
                let holder = (Kind::Node, node.id.clone());
                self.networks.set_used(
                    holder,
                    match removed {
                        true => BTreeSet::new(),
                        false => addresses::attachment_addresses(&node.attachments),
                    },
                );
                if !has_only_gained_addresses(change) {
                    self.pending.nodes.insert(node.id.clone());
                }
                self.has_freed_fixed_addresses |= node.is_silent();
            }
            Object::Secret(_)
            | Object::Config(_)
            | Object::Resource(_)
            | Object::Extension(_)
            | Object::Volume(_) => {}
        }
        if let Change::Updated {
            old: Object::Task(old),
            ..
        } = change
        {
            self.pending.nodes.insert(old.node_id.clone());
        }
    }

    fn network_changed(&mut self, network: &pb::Network) {
        if network.leader_calls_plugin() {
            // `leader/plugins` allocates it in two steps, and tasks wait for the second.
            if network.ipam.is_some() {
                self.networks.reserve(network);
                self.networks.released = true;
            }
        } else if network.is_allocated() {
            self.networks.reserve(network);
        } else {
            self.pending.networks.insert(network.id.clone());
        }
    }

    fn task_changed(&mut self, task: &Arc<pb::Task>, removed: bool) {
        let holder: Holder = (Kind::Task, task.id.clone());
        let released = removed || task.ended();
        self.networks.set_used(
            holder,
            match released {
                true => BTreeSet::new(),
                false => addresses::attachment_addresses(&task.networks),
            },
        );
        if released {
            self.pending.nodes.insert(task.node_id.clone());
        } else if !task.node_id.is_empty() {
            self.placed.push(task.clone());
        }
        if removed || task.has_stopped() {
            self.vacated.insert(task.slot_id());
        }
        if !released && (task.observed() == pb::TaskState::New || task.has_stopped()) {
            self.pending.tasks.insert(task.id.clone());
        }
    }

    /// Returns everything that is in use, for tests.
    #[cfg(test)]
    pub(crate) fn usage(&self) -> impl PartialEq + std::fmt::Debug + use<> {
        (self.networks.usage(), self.ports.usage())
    }

    /// `avoid`: subnets that new networks do not get by default.
    pub fn run(&mut self, pass: &mut Pass, avoid: &[IpNet]) -> Result<(), Error> {
        self.networks.leases.expire(pass.now);
        let vacated = std::mem::take(&mut self.vacated);
        let successors = pass.take_tasks_in(&vacated, &mut self.failed.tasks);
        self.pending.tasks.extend(successors);
        self.check_placed_tasks(pass.state());
        // A node that lacks an address must not take a successor's either: it waits for the retry.
        let changed = self
            .pending
            .nodes
            .extract_if(.., |node| self.failed.nodes.contains(node));
        self.changed_nodes.extend(changed);
        self.allocate_networks(pass, avoid)?;
        self.absent_workers.update(pass.state(), pass.now);
        if self.next_run().is_some() {
            let tasks = &pass.state().tasks;
            let may_go = |id: &String| tasks.get(id).is_some_and(|task| names_its_addresses(task));
            let now = self.pending.tasks.extract_if(.., may_go).collect();
            return self.allocate_tasks(pass, now);
        }
        self.allocate_services(pass)?;
        let all = std::mem::take(&mut self.pending.tasks);
        self.allocate_tasks(pass, all)?;
        self.allocate_nodes(pass)
    }

    /// Makes the next run try all failed allocations again, if something was released.
    pub fn retry_waiting(&mut self) {
        // In a large swarm, hundreds of nodes may wait for the ingress network. No change of a node helps the others.
        for node in std::mem::take(&mut self.changed_nodes) {
            self.failed.nodes.remove(&node);
            self.pending.nodes.insert(node);
        }
        if std::mem::take(&mut self.has_freed_fixed_addresses) {
            self.pending.services.append(&mut self.failed.services);
            self.pending.tasks.append(&mut self.failed.tasks);
        }

        if self.networks.take_released() | self.ports.take_released() {
            self.pending.append(&mut self.failed);
        }
    }

    /// Takes the requests for IPAM plugins.
    pub fn take_requests(&mut self) -> Vec<Request> {
        std::mem::take(&mut self.networks.leases.requests)
    }

    pub fn handle_answer(&mut self, answer: Answer, now: SystemTime) {
        self.networks.leases.handle_answer(answer, now);
        self.networks.released = true;
    }

    /// Notes which workers a new leader has not heard from. They may connect before the first [`Self::run`].
    pub fn await_workers(&mut self, state: &State, now: SystemTime) {
        self.absent_workers.update(state, now);
    }

    /// When to run again even if nothing changes.
    pub fn next_run(&self) -> Option<SystemTime> {
        self.absent_workers.until()
    }
}
