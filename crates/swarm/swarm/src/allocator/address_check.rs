//! Checks whether a service's tasks could have the fixed addresses that its spec asks for.

use std::collections::BTreeSet;
use std::net::IpAddr;

use raft_store::{Kind, State};
use swarm_wire::pb;
use swarm_wire::pb::service_spec::Mode;
use swarm_wire::pb::update_config::UpdateOrder;

use super::addresses::{attachment_addresses, service_addresses, virtual_addresses};
use super::fixed::{self, Fixed};
use super::network_check::allocate_all;
use super::subnets::UsedAddress;
use crate::ext::{NetworkExt, ServiceExt, TaskExt, task_name};

/// Checks the spec of a new service or a new spec of the service `own`, whose networks exist.
pub fn check_addresses(state: &State, spec: &pb::ServiceSpec, own: &str) -> Result<(), String> {
    let all = fixed::read(spec.networks())?;
    let Some(Fixed { option, .. }) = all.first() else {
        return Ok(());
    };
    let Some(Mode::Replicated(mode)) = &spec.mode else {
        return Err(format!(
            "driver option {option}: only tasks of replicated services can have fixed addresses"
        ));
    };
    let mut updates = spec.update.iter().chain(&spec.rollback);
    if updates.any(|update| update.order() == UpdateOrder::StartFirst) {
        return Err(format!(
            "driver option {option}: the service cannot be updated in the order start-first, since a new task gets its address from the old one: use stop-first"
        ));
    }
    let replicas = usize::try_from(mode.replicas).unwrap_or(usize::MAX);
    let mut networks = allocate_all(state, &[]);
    for Fixed {
        network: id,
        option,
        addresses,
    } in &all
    {
        let name = state.networks.get(id).map_or(*id, |n| n.name());
        let refused = |why: String| Err(format!("driver option {option} on network {name}: {why}"));
        if addresses.len() < replicas {
            let count = addresses.len();
            return refused(format!(
                "{replicas} replicas need {replicas} addresses, not {count}"
            ));
        }
        if networks.is_node_local(id) {
            return refused("each node chooses the addresses itself".into());
        }
        if let Some(ipam) = state.networks.get(id).and_then(|n| n.ipam_plugin()) {
            return refused(format!("IPAM plugin {} chooses the addresses", ipam.name));
        }
        let holder = (Kind::Service, own.to_owned());
        for address in addresses {
            let claimed = networks.allocate_address(&holder, id, address.is_ipv6(), Some(*address));
            if let Err(reason) = claimed {
                return refused(reason);
            }
        }
        if let Some((address, user)) = other_user(state, own, replicas, (id, addresses)) {
            return refused(format!("address {address} is in use by {user}"));
        }
    }
    Ok(())
}

/// Finds an address that is in use on a network by anyone but the service's tasks, which may keep theirs. Returns it and its user.
fn other_user(
    state: &State,
    own: &str,
    replicas: usize,
    (network, addresses): (&str, &[IpAddr]),
) -> Option<(IpAddr, String)> {
    let range = addresses.first()?..=addresses.last()?;
    let find = |used: BTreeSet<UsedAddress>| {
        let mut used = used.into_iter();
        let found = used.find(|(id, address)| id == network && range.contains(&address));
        found.map(|(_, address)| address)
    };
    for service in state.services.values() {
        let used = match service.id == own {
            true => virtual_addresses(service).collect(),
            false => service_addresses(service),
        };
        if let Some(address) = find(used) {
            return Some((address, format!("service {}", service.name())));
        }
    }
    for task in state.tasks.values().filter(|task| !task.ended()) {
        let Some(address) = find(attachment_addresses(&task.networks)) else {
            continue;
        };
        let slot = usize::try_from(task.slot).unwrap_or(usize::MAX);
        let of_slot = slot.checked_sub(1).and_then(|index| addresses.get(index));
        // Tasks in higher slots than there are replicas are replaced.
        if task.service_id != own || slot <= replicas && of_slot != Some(&address) {
            return Some((address, format!("task {}", task_name(task))));
        }
    }
    state.nodes.values().find_map(|node| {
        let address = find(attachment_addresses(&node.attachments))?;
        let hostname = node.description.as_ref().map_or("", |d| &d.hostname);
        Some((address, format!("node {hostname}")))
    })
}
