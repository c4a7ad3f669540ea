//! The members of a filtered network: its endpoints on all hosts, and its services' addresses.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use ipnet::IpNet;
use netstate::{Mac, PolicyFilter, Proof};
use peers::Identity;
use policy::{Group, Task, id};

use super::Rows;
use super::policy_filter::{FilteredNetwork, Known, stamp, translated_ports};
use crate::model::{Endpoint, Filtering, Sandbox};
use crate::state::{Description, FilterChanges, ServiceKey, State};

/// Each `set_` method computes one member again, or removes it if it gets no network.
#[derive(Default)]
pub(super) struct Members {
    /// By the ids that filters report.
    pub known: BTreeMap<u64, Known>,
    /// Members that have left. The kernel may still report them.
    pub departed: BTreeMap<u64, Known>,
    /// An identity of each group, and the number of its members.
    groups: BTreeMap<u64, (Arc<Identity>, usize)>,
    /// This host's endpoints by container.
    local: BTreeMap<String, Endpoint>,
    local_addresses: BTreeMap<IpAddr, u64>,
    /// The service's name for each task on this host, by the service's address and the task's id.
    local_tasks: BTreeMap<(IpAddr, u64), String>,
    /// Other hosts' endpoints in `known`.
    remote: BTreeSet<Arc<str>>,
    /// The addresses of outdated records about this host, which can hide another's claim.
    outdated: BTreeMap<Arc<str>, Vec<IpAddr>>,
    service_addresses: BTreeMap<IpAddr, u64>,
    /// The tasks behind each service's addresses, by the service's id.
    service_tasks: BTreeMap<u64, Vec<Task>>,
    /// Pairs of a service's id and a group of its tasks or addresses.
    service_groups: BTreeSet<(u64, u64)>,
    /// The id, group and proof in the row of each address.
    rows: BTreeMap<IpAddr, (u64, u64, Proof)>,
    changed_addresses: BTreeSet<IpAddr>,
    /// Groups that have got their first member or lost their last, or whose service has changed.
    pub changed_groups: BTreeSet<u64>,
}

impl Members {
    /// Adds all members to `changes`.
    pub fn mark_all(&self, changes: &mut FilterChanges) {
        changes.containers.extend(self.local.keys().cloned());
        changes.endpoints.extend(self.outdated.keys().cloned());
        changes.endpoints.extend(self.remote.iter().cloned());
        changes.services.extend(self.service_addresses.keys());
    }

    pub fn group(&self, group: u64) -> Option<Group<'_>> {
        let (identity, _) = self.groups.get(&group)?;
        if let Some(tasks) = self.service_tasks.get(&group) {
            return Some(Group::Service(tasks));
        }
        let addresses = match self.known.get(&service_id(identity)) {
            Some(service) if identity.is_task => service.addresses.as_slice(),
            _ => &[],
        };
        Some(Group::Endpoints(identity, addresses))
    }

    pub fn groups(&self) -> BTreeMap<u64, Group<'_>> {
        let groups = self.groups.keys();
        groups
            .filter_map(|id| Some((*id, self.group(*id)?)))
            .collect()
    }

    /// Also adds the members that depend on the container's endpoint to `changes`.
    pub fn set_local(
        &mut self,
        state: &State,
        container: &str,
        present: Option<(&FilteredNetwork, &Sandbox, &Endpoint)>,
        changes: &mut FilterChanges,
    ) {
        if let Some(former) = self.local.remove(container) {
            let id = id(&[&former.id]);
            for address in former.ips() {
                if self.local_addresses.get(&address) == Some(&id) {
                    self.local_addresses.remove(&address);
                }
            }
            for address in former.virtual_ips() {
                self.local_tasks.remove(&(address, id));
                changes.services.insert(address);
            }
            self.replace(id, None);
        }
        let Some((on, sandbox, endpoint)) = present else {
            return;
        };
        let id = id(&[&endpoint.id]);
        self.local_addresses
            .extend(endpoint.ips().map(|address| (address, id)));
        if let Some(service) = &endpoint.service {
            for address in service.virtual_ips() {
                self.local_tasks.insert((address, id), service.name.clone());
                changes.services.insert(address);
            }
        }
        let stamp = on.stamp(state, endpoint);
        let proof = stamp.map_or(Proof::Mac(endpoint.mac), Proof::Stamp);
        let mut known = on.known(state.identity(sandbox).into(), endpoint.ips(), proof);
        known.published = translated_ports(sandbox, endpoint).into();
        self.local.insert(container.to_owned(), endpoint.clone());
        self.remote.remove(endpoint.id.as_str());
        self.replace(id, Some(known));
    }

    pub fn set_remote(&mut self, state: &State, on: Option<&FilteredNetwork>, endpoint: Arc<str>) {
        let id = id(&[&endpoint]);
        self.changed_addresses
            .extend(self.outdated.remove(&endpoint).unwrap_or_default());
        if let Some(on) = on
            && let Some(remote) = state.remote.get(&on.network.id)
            && let Some(peer) = remote.peers.get(&endpoint)
            && Some(peer.vtep) == on.vtep
        {
            let addresses = Vec::from_iter(peer.destinations.iter().map(IpNet::addr));
            self.changed_addresses.extend(&addresses);
            self.outdated.insert(endpoint.clone(), addresses);
        }
        if !self.remote.remove(&endpoint) && self.known.contains_key(&id) {
            // This host has the endpoint itself, so the record is out of date.
            return;
        }
        let known = on.and_then(|on| self.remote_member(state, on, &endpoint, id));
        if known.is_some() {
            self.remote.insert(endpoint);
        }
        self.replace(id, known);
    }

    fn remote_member(
        &self,
        state: &State,
        on: &FilteredNetwork,
        endpoint: &str,
        id: u64,
    ) -> Option<Known> {
        let peer = state.remote.get(&on.network.id)?.peers.get(endpoint)?;
        if Some(peer.vtep) == on.vtep {
            return None;
        }
        // A task on one of Docker's nodes withdraws its names before it stops, and keeps its rights.
        let description = state
            .remote_description(&on.network.id, endpoint)
            .or_else(|| Some(self.known.get(&id)?.description.clone()))
            .unwrap_or_else(|| Identity::default().into());
        let proof = if matches!(&description, Description::Identity(identity) if identity.stamps) {
            Proof::Stamp(stamp(endpoint))
        } else {
            Proof::None
        };
        Some(on.known(
            description,
            peer.destinations.iter().map(IpNet::addr),
            proof,
        ))
    }

    /// Rules for outgoing connections also apply to packets that keep a service's address until
    /// they reach a task. So the address is a member, too.
    pub fn set_service(&mut self, state: &State, on: Option<&FilteredNetwork>, address: IpAddr) {
        if let Some(id) = self.service_addresses.remove(&address)
            && let Some(mut rest) = self.known.get(&id).cloned()
        {
            rest.addresses.retain(|other| *other != address);
            self.replace_service(state, on, id, rest);
        }
        let Some(on) = on else { return };
        let Some(identity) = self.service_at(state, &on.network.id, address) else {
            return;
        };
        let id = service_id(&identity);
        let others = self.known.get(&id).into_iter();
        let others = others.flat_map(|known| known.addresses.iter().copied());
        // No frame has this sender: packets from the address have no rights.
        let proof = Proof::Mac(Mac([0xff; 6]));
        let mut known = on.known(identity.into(), others.chain([address]), proof);
        known.group = id;
        self.service_addresses.insert(address, id);
        self.replace_service(state, Some(on), id, known);
    }

    /// The tasks are those of all its addresses: a service that was created again has two for a
    /// moment. A service without addresses is removed.
    fn replace_service(
        &mut self,
        state: &State,
        on: Option<&FilteredNetwork>,
        id: u64,
        service: Known,
    ) {
        self.mark_groups(id);
        if service.addresses.is_empty() {
            self.service_tasks.remove(&id);
            self.replace(id, None);
            return;
        }
        let mut tasks = Vec::new();
        // Only rules need the tasks.
        if on.is_some_and(|on| on.filtering > Filtering::Watch) {
            for address in &service.addresses {
                tasks.extend(self.tasks_at(state, &service.network.id, *address));
            }
        }
        self.service_tasks.insert(id, tasks);
        self.replace(id, Some(service));
    }

    fn mark_groups(&mut self, service: u64) {
        let groups = self
            .service_groups
            .range((service, 0)..=(service, u64::MAX));
        self.changed_groups.extend(groups.map(|(_, group)| group));
    }

    /// Returns the tasks that a service's address leads to.
    fn tasks_at(&self, state: &State, network: &str, address: IpAddr) -> Vec<Task> {
        let key = ServiceKey::Address(address);
        let remote = state.remote.get(network).into_iter();
        let remote = remote.flat_map(|remote| remote.tasks(&key));
        let remote = remote.filter_map(|(endpoint, record)| {
            let identity = state.remote_identity(network, endpoint)?;
            Some((identity, record.addresses().collect()))
        });
        let local = self.local_tasks.range((address, 0)..=(address, u64::MAX));
        let local = local.filter_map(|((_, id), _)| self.known.get(id));
        let local = local.map(|task| (task.identity(), task.addresses.clone()));
        remote.chain(local).collect()
    }

    /// Describes the service that has this address. It is called after each change of a task's
    /// names, identity or labels.
    fn service_at(&self, state: &State, network: &str, address: IpAddr) -> Option<Identity> {
        let key = ServiceKey::Address(address);
        let remote = state.remote.get(network).into_iter();
        let remote = remote.flat_map(|remote| remote.tasks(&key));
        let local = self.local_tasks.range((address, 0)..=(address, u64::MAX));
        let names = remote.map(|(_, record)| &record.service.name);
        let name = names.chain(local.map(|(_, name)| name)).max()?;
        Some(Identity {
            service: name.clone(),
            is_task: true,
            ..Identity::default()
        })
    }

    fn replace(&mut self, id: u64, known: Option<Known>) {
        let former = self.known.remove(&id);
        // A transit network's endpoints are known only by address.
        if let Some(known) = &known
            && !known.network.is_transit()
        {
            self.changed_addresses.extend(&known.addresses);
            let entry = self.groups.entry(known.group);
            let (_, count) = entry.or_insert_with(|| (known.identity(), 0));
            *count += 1;
            if *count == 1 {
                self.changed_groups.insert(known.group);
                self.service_groups
                    .insert((service_id(&known.identity()), known.group));
            }
        }
        if let Some(former) = &former
            && let Some((_, count)) = self.groups.get_mut(&former.group)
        {
            self.changed_addresses.extend(&former.addresses);
            *count -= 1;
            if *count == 0 {
                self.groups.remove(&former.group);
                self.service_groups
                    .remove(&(service_id(&former.identity()), former.group));
                self.changed_groups.insert(former.group);
            }
        }
        match known {
            Some(known) => self.known.extend([(id, known)]),
            None => self.departed.extend(former.map(|former| (id, former))),
        }
    }

    /// An address that is in use on this host belongs to nobody else.
    fn owner(&self, state: &State, network: &str, address: IpAddr) -> Option<u64> {
        let local = self.local_addresses.get(&address);
        if let Some(id) = local.or(self.service_addresses.get(&address)) {
            return Some(*id);
        }
        let endpoint = state.remote.get(network)?.peers.owner(address.into())?;
        self.remote.contains(endpoint).then(|| id(&[endpoint]))
    }

    /// Adds the rows of the addresses whose owners have changed since the last call.
    pub fn add_changed_rows(&mut self, state: &State, network: &str, rows: &mut Rows) {
        let network_id = id(&[network]);
        for address in std::mem::take(&mut self.changed_addresses) {
            let next = self.owner(state, network, address).and_then(|id| {
                let known = self.known.get(&id)?;
                let is_current = known.addresses.contains(&address);
                is_current.then_some((id, known.group, known.proof))
            });
            let former = match next {
                Some(next) => self.rows.insert(address, next),
                None => self.rows.remove(&address),
            };
            if former != next {
                let row = next.map(|(id, group, proof)| PolicyFilter::Member {
                    network: network_id,
                    address,
                    id,
                    group,
                    proof,
                });
                let owner = format!("guard/member/{network}/{address}");
                rows.insert(owner, row.into_iter().map(Into::into).collect());
            }
        }
    }
}

/// Returns the id and group of the addresses of an endpoint's service.
fn service_id(identity: &Identity) -> u64 {
    id(&["service", &identity.service])
}
