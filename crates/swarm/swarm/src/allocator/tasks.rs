//! Allocates addresses for new tasks, which are then PENDING.

use std::collections::BTreeSet;
use std::sync::Arc;

use raft_store::{Error, Kind, State};
use swarm_wire::{Shared, pb};

use super::seats::Seats;
use super::subnets::{Holder, Networks};
use super::{Allocator, addresses, fixed};
use crate::ext::{NetworkExt, ServiceExt, TaskExt};
use crate::pass::Pass;

impl Allocator {
    pub(super) fn allocate_tasks(
        &mut self,
        pass: &mut Pass,
        ids: BTreeSet<String>,
    ) -> Result<(), Error> {
        let mut seats = Seats::default();
        for id in ids {
            if pass.is_full() {
                self.pending.tasks.insert(id);
                continue;
            }
            let state = pass.state();
            let Some(task) = state.tasks.get(&id) else {
                continue;
            };
            if task.has_stopped() && !task.ended() {
                // The task never reached a node, so no report of its end will release its addresses.
                pass.change_task(&id, |task| task.networks.clear())?;
                continue;
            }
            let is_orphan =
                !task.service_id.is_empty() && !state.services.contains_key(&task.service_id);
            if task.observed() != pb::TaskState::New || is_orphan {
                continue;
            }
            match self.allocate_task(state, task) {
                Ok(mut new) => {
                    seats.assign(state, &mut new.networks);
                    new.status =
                        Some(pass.status(pb::TaskState::Pending, "pending task scheduling"));
                    pass.update(new)?;
                }
                Err(reason) => {
                    pass.set_error(&id, &reason)?;
                    self.failed.tasks.insert(id);
                }
            }
        }
        Ok(())
    }

    /// Returns the task with its addresses and its service's endpoint.
    fn allocate_task(&mut self, state: &State, task: &pb::Task) -> Result<pb::Task, String> {
        if let Some(reason) = self.failures.get(&task.service_id) {
            return Err(format!("service {} waits: {reason}", task.service_id));
        }
        let service = state.services.get(&task.service_id).map(AsRef::as_ref);
        let networks = attach(&mut self.networks, state, task, service)?;
        let mut new = pb::Task {
            networks,
            ..task.clone()
        };
        if let Some(endpoint) = service.and_then(|service| service.endpoint.clone()) {
            new.endpoint = Some(endpoint);
        }
        Ok(new)
    }

    /// Returns a waiting task as it would be allocated once the `old` tasks have ended, or `None` if
    /// it would still wait. Allocates nothing.
    pub fn preview_without(
        &mut self,
        state: &State,
        task: &pb::Task,
        old: &[Arc<pb::Task>],
    ) -> Option<pb::Task> {
        if task.observed() != pb::TaskState::New {
            return Some(task.clone());
        }
        if !self.failed.tasks.contains(&task.id) {
            return None;
        }
        let released = self.networks.released;
        let mut held = Vec::new();
        for other in old {
            let holder: Holder = (Kind::Task, other.id.clone());
            held.push((holder.clone(), self.networks.used_by(&holder)));
            self.networks.set_used(holder, BTreeSet::new());
        }
        let allocated = self.allocate_task(state, task);
        self.networks
            .set_used((Kind::Task, task.id.clone()), BTreeSet::new());
        for (holder, addresses) in held {
            self.networks.set_used(holder, addresses);
        }
        self.networks.released = released;
        allocated.ok()
    }
}

/// Attaches the task to the ingress network, if its service publishes ports there, and to the networks in its spec. On failure no
/// address stays in use.
fn attach(
    networks: &mut Networks,
    state: &State,
    task: &pb::Task,
    service: Option<&pb::Service>,
) -> Result<Vec<pb::NetworkAttachment>, String> {
    let mut configs = Vec::new();
    if service.is_some_and(ServiceExt::needs_ingress) {
        let ingress = state.networks.values().find(|network| network.is_ingress());
        configs.push(pb::NetworkAttachmentConfig {
            target: ingress.ok_or("ingress network is missing")?.id.clone(),
            ..Default::default()
        });
    }
    let own = task.spec.as_ref().map_or(&[][..], |spec| &spec.networks);
    configs.extend_from_slice(match own.is_empty() {
        true => service.map_or(&[][..], ServiceExt::networks),
        false => own,
    });
    let holder: Holder = (Kind::Task, task.id.clone());
    if service.is_some() {
        let fixed = fixed::for_task(networks, state, task, &configs)?;
        networks.set_used(holder.clone(), fixed.clone());
        for config in &mut configs {
            let own = fixed
                .iter()
                .filter(|(network, _)| *network == config.target);
            let own = own.map(|(_, address)| address.to_string());
            config.addresses.extend(own);
        }
    }
    let attached: Result<_, _> = configs
        .into_iter()
        .map(|config| attach_one(networks, state, &holder, config))
        .collect();
    if attached.is_err() {
        networks.set_used(holder, Default::default());
    }
    attached
}

fn attach_one(
    networks: &mut Networks,
    state: &State,
    holder: &Holder,
    config: pb::NetworkAttachmentConfig,
) -> Result<pb::NetworkAttachment, String> {
    let id = &config.target;
    let network = state
        .networks
        .get(id)
        .ok_or_else(|| format!("network {id} not found"))?;
    if !network.is_allocated() {
        let mut reason = format!("network {} ({id}) is not allocated yet", network.name());
        if network.leader_calls_plugin() {
            let plugins = network.plugins().join(" and ");
            reason += &format!(": it needs plugin {plugins} on the leader");
        }
        return Err(reason);
    }
    let mut addresses = Vec::new();
    if !networks.is_node_local(id) {
        let parse = |text: &String| {
            addresses::parse(text).ok_or_else(|| format!("could not parse address string {text}"))
        };
        let requested: Vec<_> = config
            .addresses
            .iter()
            .map(parse)
            .collect::<Result<_, _>>()?;
        addresses = networks.allocate_addresses(holder, id, &requested)?;
    }
    Ok(pb::NetworkAttachment {
        network: Some(Shared(network.clone())),
        addresses,
        aliases: config.aliases,
        driver_attachment_opts: config.driver_attachment_opts,
    })
}
