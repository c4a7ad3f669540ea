//! Allocates addresses for new tasks, which are then PENDING.

use std::collections::BTreeSet;

use raft_store::{Error, Kind, State};
use swarm_wire::pb;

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
        for id in ids {
            let state = pass.state();
            let Some(task) = state.tasks.get(&id) else {
                continue;
            };
            if task.observed() != pb::TaskState::New || task.has_stopped() {
                continue;
            }
            let service = state.services.get(&task.service_id).map(AsRef::as_ref);
            if service.is_none() && !task.service_id.is_empty() {
                continue;
            }
            let attached = match self.failures.get(&task.service_id) {
                Some(reason) => Err(format!("service {} waits: {reason}", task.service_id)),
                None => attach(&mut self.networks, state, task, service),
            };
            match attached {
                Ok(networks) => {
                    let mut new = task.as_ref().clone();
                    new.networks = networks;
                    if let Some(endpoint) = service.and_then(|service| service.endpoint.clone()) {
                        new.endpoint = Some(endpoint);
                    }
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
        return Err(format!(
            "network {} ({id}) is not allocated yet",
            network.name()
        ));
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
        network: Some(network.as_ref().clone()),
        addresses,
        aliases: config.aliases,
        driver_attachment_opts: config.driver_attachment_opts,
    })
}
