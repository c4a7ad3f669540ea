//! Creates, updates and removes services.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::SystemTime;

use raft_store::{Kind, State};
use swarm_wire::pb;
use swarm_wire::pb::port_config::PublishMode;
use swarm_wire::pb::service_spec::Mode;
use swarm_wire::pb::update_status::UpdateState;
use tonic::Status;

use super::references::{check_networks_exist, check_payloads_exist, check_rollback, network_ids};
use super::refusal::Refusal;
use super::{Control, spec};
use crate::allocator::check_addresses;
use crate::anywhere::Switch;
use crate::ext::{NetworkExt, ServiceExt};
use crate::id::new_id;
use crate::{devices, schedule, versions};

impl Control {
    pub async fn create_service(&self, spec: pb::ServiceSpec) -> Result<Arc<pb::Service>, Status> {
        spec::check(&spec)?;
        let id = new_id();
        self.update(|tx| {
            let state = tx.state();
            check_against(state, &spec, "")?;
            let service = pb::Service {
                id: id.clone(),
                spec: Some(spec.clone()),
                spec_version: Some(pb::Version::default()),
                job_status: match spec.mode {
                    Some(Mode::ReplicatedJob(_) | Mode::GlobalJob(_)) => Some(next_job(0)),
                    _ => None,
                },
                ..Default::default()
            };
            tx.create(service).map_err(|error| {
                let name = spec.name();
                let text = format!("{error}: service {name} already exists");
                Refusal::name_taken(error, text)
            })
        })
        .await?;
        self.service(&id)
    }

    /// Updates a service that the caller has seen at `version` (see `is_current`). `rollback` restores the previous spec and ignores
    /// `spec`.
    pub async fn update_service(
        &self,
        id: &str,
        version: u64,
        spec: pb::ServiceSpec,
        rollback: bool,
    ) -> Result<Arc<pb::Service>, Status> {
        if !rollback {
            spec::check(&spec)?;
        }
        self.update(|tx| {
            let mut service = tx
                .state()
                .services
                .get(id)
                .ok_or_else(|| unknown(id))?
                .as_ref()
                .clone();
            if !is_current(&service, version) {
                return Err(raft_store::Error::OutOfSequence.into());
            }
            let current = service.spec.clone().unwrap_or_default();
            let former_schedule = schedule::text(&current).map(str::to_owned);
            let is_forced = !rollback && force_update(&spec) > force_update(&current);
            if rollback {
                roll_back(&mut service, current)?;
                if let Some(spec) = &service.spec {
                    check_addresses(tx.state(), spec, id).map_err(Refusal::invalid)?;
                    check_rollback(tx.state(), spec).map_err(|missing| {
                        Refusal::invalid(format!(
                            "cannot roll back service {}: {missing}",
                            spec.name()
                        ))
                    })?;
                }
            } else {
                check_transition(&current, &spec)?;
                check_against(tx.state(), &spec, id)?;
                let mut spec = spec.clone();
                versions::take_latest(tx.state(), &service, &mut spec);
                service.previous_spec = Some(current);
                service.previous_spec_version = service.spec_version;
                service.spec = Some(spec);
                service.spec_version = service.meta.and_then(|meta| meta.version);
                service.update_status = None;
            }
            let schedule = service.spec.as_ref().and_then(schedule::text);
            if let Some(status) = &mut service.job_status {
                let iteration = status.job_iteration.map_or(0, |version| version.index);
                if schedule.is_none() || is_forced {
                    *status = next_job(iteration + 1);
                } else if schedule != former_schedule.as_deref() {
                    // The new schedule counts from now.
                    *status = next_job(iteration);
                }
            }
            Ok(tx.update(service)?)
        })
        .await?;
        self.service(id)
    }

    pub async fn remove_service(&self, id: &str) -> Result<(), Status> {
        self.update(|tx| tx.remove(Kind::Service, id).map_err(|_| unknown(id)))
            .await
    }

    fn service(&self, id: &str) -> Result<Arc<pb::Service>, Status> {
        let service = self.view().services.get(id).cloned();
        service.ok_or_else(|| unknown(id).into())
    }
}

/// Whether the service's spec is still the one that a client has seen at `version`. The leader may have changed other fields since,
/// such as addresses or the progress of an update.
fn is_current(service: &pb::Service, version: u64) -> bool {
    let index = |version: Option<pb::Version>| version.map_or(0, |version| version.index);
    let present = index(service.meta.and_then(|meta| meta.version));
    // The service's version before the last change of its spec. After a rollback this is an older one.
    let before_spec = index(service.spec_version);
    let status = service.update_status.as_ref().map(pb::UpdateStatus::state);
    let rolled_back = matches!(
        status,
        Some(
            UpdateState::RollbackStarted
                | UpdateState::RollbackPaused
                | UpdateState::RollbackCompleted
        )
    );
    version == present || !rolled_back && (before_spec + 1..present).contains(&version)
}

fn force_update(spec: &pb::ServiceSpec) -> u64 {
    spec.task.as_ref().map_or(0, |task| task.force_update)
}

fn next_job(iteration: u64) -> pb::JobStatus {
    pb::JobStatus {
        job_iteration: Some(pb::Version { index: iteration }),
        last_execution: Some(SystemTime::now().into()),
    }
}

fn unknown(id: &str) -> Refusal {
    Refusal::not_found(format!("service {id} not found"))
}

fn roll_back(service: &mut pb::Service, current: pb::ServiceSpec) -> Result<(), Refusal> {
    let Some(previous) = service.previous_spec.replace(current) else {
        let id = &service.id;
        return Err(Refusal::precondition(format!(
            "service {id} does not have a previous spec"
        )));
    };
    service.spec = Some(previous);
    std::mem::swap(
        &mut service.spec_version,
        &mut service.previous_spec_version,
    );
    service.update_status = Some(pb::UpdateStatus {
        state: UpdateState::RollbackStarted.into(),
        message: "manually requested rollback".into(),
        started_at: Some(SystemTime::now().into()),
        completed_at: None,
    });
    Ok(())
}

/// Refuses changes that an update cannot make.
fn check_transition(old: &pb::ServiceSpec, new: &pb::ServiceSpec) -> Result<(), Refusal> {
    let networks = |spec: &pb::ServiceSpec| {
        spec.task
            .as_ref()
            .map_or_default(|task| task.networks.clone())
    };
    if old.networks != new.networks && networks(old) == networks(new) {
        return Err(Refusal::unimplemented(
            "networks must be migrated to TaskSpec before being changed",
        ));
    }
    let mode = |spec: &pb::ServiceSpec| spec.mode.as_ref().map(std::mem::discriminant);
    if mode(old) != mode(new) {
        return Err(Refusal::unimplemented("service mode change is not allowed"));
    }
    match old.name() == new.name() {
        true => Ok(()),
        false => Err(Refusal::unimplemented("renaming services is not supported")),
    }
}

/// Checks a spec against the other objects. `own` is the id of the service if it exists already.
fn check_against(state: &State, spec: &pb::ServiceSpec, own: &str) -> Result<(), Refusal> {
    check_networks_exist(state, spec).map_err(Refusal::not_found)?;
    for network in network_ids(spec).filter_map(|id| state.networks.get(id)) {
        if network.is_ingress() {
            return Err(Refusal::invalid(format!(
                "Service cannot be explicitly attached to the ingress network {:?}",
                network.name()
            )));
        }
    }
    check_addresses(state, spec, own).map_err(Refusal::invalid)?;
    check_ports(state, spec, own)?;
    devices::check(state, spec, own).map_err(Refusal::invalid)?;
    if spec.needs_ingress() && !state.networks.values().any(|network| network.is_ingress()) {
        return Err(Refusal::precondition(
            "service needs ingress network, but no ingress network is present",
        ));
    }
    check_payloads_exist(state, spec).map_err(Refusal::invalid)
}

/// Checks that no other service uses the ports. Two services may publish the same port in host mode; the scheduler then puts them on
/// different nodes.
fn check_ports(state: &State, spec: &pb::ServiceSpec, own: &str) -> Result<(), Refusal> {
    let published = |ports: &[pb::PortConfig]| -> BTreeSet<(bool, i32, u32)> {
        let chosen = ports.iter().filter(|port| port.published_port != 0);
        chosen
            .map(|port| {
                (
                    port.publish_mode() == PublishMode::Ingress,
                    port.protocol,
                    port.published_port,
                )
            })
            .collect()
    };
    let wanted = published(
        spec.endpoint
            .as_ref()
            .map_or(&[], |endpoint| &endpoint.ports),
    );
    if wanted.is_empty() {
        return Ok(());
    }
    // A service that has such a port from an earlier release can still be updated.
    let former = state
        .services
        .get(own)
        .and_then(|service| service.endpoint_spec());
    let former = published(former.map_or(&[], |endpoint| &endpoint.ports));
    let reserved = Switch::of(state).reserved_ports();
    if let Some((.., port)) = wanted
        .difference(&former)
        .find(|(_, protocol, port)| reserved.contains(&(*protocol, *port)))
    {
        return Err(Refusal::invalid(format!(
            "port '{port}' is already in use by the swarm's tunnel: `pontoon swarm anywhere on` can move that to another port"
        )));
    }
    for service in state.services.values().filter(|service| service.id != own) {
        let planned = service
            .endpoint_spec()
            .map_or(&[][..], |endpoint| &endpoint.ports);
        let actual = service
            .endpoint
            .as_ref()
            .map_or(&[][..], |endpoint| &endpoint.ports);
        for (on_ingress, protocol, port) in published(planned).into_iter().chain(published(actual))
        {
            let wanted_on_ingress = wanted.contains(&(true, protocol, port));
            let wanted_on_host = wanted.contains(&(false, protocol, port));
            if !(wanted_on_ingress || on_ingress && wanted_on_host) {
                continue;
            }
            let kind = if on_ingress {
                "an ingress port"
            } else {
                "a host-published port"
            };
            return Err(Refusal::invalid(format!(
                "port '{port}' is already in use by service '{}' ({}) as {kind}",
                service.name(),
                service.id
            )));
        }
    }
    Ok(())
}
