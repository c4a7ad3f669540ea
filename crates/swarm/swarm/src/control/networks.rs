//! Creates and removes networks.

use std::sync::Arc;

use raft_store::{Kind, State};
use swarm_wire::pb;
use tonic::Status;

use super::refusal::Refusal;
use super::{Control, names};
use crate::allocator::{check_network, network_request};
use crate::ext::{NetworkExt, ServiceExt};
use crate::id::new_id;

const PREDEFINED: &str = "com.docker.swarm.predefined";

impl Control {
    /// Creates a network, if there is a free subnet for it. The allocator assigns the subnet later; then the network can be used.
    pub async fn create_network(&self, spec: pb::NetworkSpec) -> Result<Arc<pb::Network>, Status> {
        check(&spec)?;
        let id = new_id();
        self.update(|tx| {
            let before = tx.state().clone();
            let mut networks = before.networks.values();
            if let Some(other) = networks.find(|n| spec.ingress && n.is_ingress()) {
                return Err(Refusal::exists(format!(
                    "ingress network ({}) is already present",
                    other.id
                )));
            }
            let network = pb::Network {
                id: id.clone(),
                spec: Some(spec.clone()),
                ..Default::default()
            };
            tx.create(network)?;
            check_network(&before, &spec, &self.excluded).map_err(cannot_allocate)
        })
        .await?;
        let network = self.view().networks.get(&id).cloned();
        network.ok_or_else(|| Refusal::not_found(format!("network {id} not found")).into())
    }

    pub async fn remove_network(&self, id: &str) -> Result<(), Status> {
        self.update(|tx| {
            let state = tx.state();
            let network = state.networks.get(id);
            let network =
                network.ok_or_else(|| Refusal::not_found(format!("network {id} not found")))?;
            let annotations = network
                .spec
                .as_ref()
                .and_then(|spec| spec.annotations.as_ref());
            if annotations.is_some_and(|a| a.labels.get(PREDEFINED).is_some_and(|on| on == "true"))
            {
                return Err(Refusal::precondition(format!(
                    "network {id} ({}) is a swarm predefined network and cannot be removed",
                    network.name()
                )));
            }
            match network.is_ingress() {
                true => check_ingress_unused(state)?,
                false => check_unused(state, id)?,
            }
            Ok(tx.remove(Kind::Network, id)?)
        })
        .await
    }
}

fn check_ingress_unused(state: &State) -> Result<(), Refusal> {
    match state
        .services
        .values()
        .find(|service| service.needs_ingress())
    {
        Some(service) => Err(Refusal::precondition(format!(
            "ingress network cannot be removed because service {} depends on it",
            service.id
        ))),
        None => Ok(()),
    }
}

fn check_unused(state: &State, id: &str) -> Result<(), Refusal> {
    let on_it = |config: &pb::NetworkAttachmentConfig| config.target == id;
    let by_service = |service: &&Arc<pb::Service>| {
        let spec = service.spec.as_ref();
        service.networks().iter().any(on_it)
            || spec.is_some_and(|spec| spec.networks.iter().any(on_it))
    };
    if let Some(service) = state.services.values().find(by_service) {
        return Err(Refusal::precondition(format!(
            "network {id} is in use by service {}",
            service.id
        )));
    }
    let by_task = |task: &&Arc<pb::Task>| {
        // Tasks of a removed service are about to be stopped.
        let service_removed =
            !task.service_id.is_empty() && !state.services.contains_key(&task.service_id);
        !service_removed && crate::holds_network(task, id)
    };
    match state.tasks.values().find(by_task) {
        Some(task) => Err(Refusal::precondition(format!(
            "network {id} is in use by task {}",
            task.id
        ))),
        None => Ok(()),
    }
}

/// Returns libnetwork's error code for an allocation error.
fn cannot_allocate(error: ipam::Error) -> Refusal {
    match error {
        ipam::Error::Overlap => Refusal::denied(error.to_string()),
        _ => Refusal::invalid(error.to_string()),
    }
}

fn check(spec: &pb::NetworkSpec) -> Result<(), Refusal> {
    if spec.attachable && spec.ingress {
        return Err(Refusal::invalid("ingress network cannot be attachable"));
    }
    names::check(spec.annotations.as_ref())?;
    if spec
        .annotations
        .as_ref()
        .is_some_and(|a| a.labels.contains_key(PREDEFINED))
    {
        return Err(Refusal::denied(format!(
            "label {PREDEFINED} is for internally created predefined networks and cannot be applied by users"
        )));
    }
    if let Some(driver) = &spec.driver_config {
        check_driver(&driver.name, spec.ingress)?;
    }
    let ipam_driver = spec.ipam.as_ref().and_then(|ipam| ipam.driver.as_ref());
    if ipam_driver.is_some_and(|driver| driver.name.is_empty()) {
        return Err(Refusal::invalid(
            "driver name: if driver is specified name is required",
        ));
    }
    let subnets = network_request(spec).chosen_subnets();
    subnets.map(drop).map_err(cannot_allocate)
}

fn check_driver(name: &str, ingress: bool) -> Result<(), Refusal> {
    if ingress && name != "overlay" {
        return Err(Refusal::unimplemented(
            "only overlay driver is currently supported for ingress network",
        ));
    }
    if name.is_empty() {
        return Err(Refusal::invalid(
            "driver name: if driver is specified name is required",
        ));
    }
    Ok(())
}
