//! `docker service`.

use std::sync::Arc;

use engine_types::container::HostConfig;
use engine_types::reference::is_exact;
use engine_types::{Error, ErrorKind, Filters, Result, swarm as api};
use raft_store::{Kind, State};
use swarm::schedule::{self, Schedule};
use swarm::task_budget::{Demand, PER_SERVICE};
use swarm::{devices, homes};
use swarm_wire::pb;

use super::changes::Update;
use super::deploys::Deploy;
use super::lookup::{Named as _, find, matches};
use super::service_status::mode;
use crate::labels::balance::balance;
use crate::labels::host_access;
use crate::labels::publish::publish_options;
use crate::node::Cluster;
use crate::{convert, errors};

/// How many random names a new service tries.
const NAME_ATTEMPTS: u32 = 10;

/// The parameter `registryAuthFrom`.
#[derive(Clone, Copy, PartialEq)]
pub enum AuthFrom {
    Spec,
    PreviousSpec,
}

impl Cluster {
    pub async fn services(&self, filters: &Filters, status: bool) -> Result<Vec<api::Service>> {
        filters.validate(&["name", "id", "label", "mode", "runtime"])?;
        let view = self.view().await?;
        // Services that run plugins are not supported.
        let wanted = |s: &pb::Service| {
            matches(s, filters)
                && filters.any("mode", |m| m == mode(s))
                && filters.any("runtime", |r| r == "container")
        };
        let json = |s: &Arc<pb::Service>| {
            let mut json = convert::service_json(s);
            json.service_status = status
                .then(|| convert::service_status_json(&swarm::control::service_status(&view, s)));
            json
        };
        Ok(view
            .services
            .values()
            .filter(|s| wanted(s))
            .map(json)
            .collect())
    }

    /// `deploy` returns the client's own deploy of the service with an id.
    pub async fn service(
        &self,
        id: &str,
        insert_defaults: bool,
        deploy: impl FnOnce(&str) -> Option<Deploy>,
    ) -> Result<api::Service> {
        let view = self.view().await?;
        let mut service = find(&view.services, id)?;
        // `docker service inspect` asks for the defaults, and the waiting CLI does not.
        if let Some(deploy) = deploy(&service.id).filter(|_| !insert_defaults) {
            service = Arc::new(deploy.show(&view, &service));
        }
        if insert_defaults {
            convert::insert_defaults(Arc::make_mut(&mut service).spec.get_or_insert_default());
        }
        Ok(convert::service_json(&service))
    }

    pub(crate) async fn find_service(&self, id: &str) -> Result<Arc<pb::Service>> {
        find(&self.view().await?.services, id)
    }

    /// The nodes pull the service's image with `registry_auth`, the header `X-Registry-Auth`. It may be empty.
    pub async fn service_create(
        &self,
        mut spec: api::ServiceSpec,
        registry_auth: &str,
    ) -> Result<api::ServiceCreateResponse> {
        if !spec.annotations.name.is_empty() {
            return self.create_named_service(spec, registry_auth).await;
        }
        let mut attempts = 1;
        loop {
            spec.annotations.name = free_name(&self.view().await?)?;
            match self.create_named_service(spec.clone(), registry_auth).await {
                // Another request has taken the name meanwhile.
                Err(error) if error.kind == ErrorKind::Conflict && attempts < NAME_ATTEMPTS => {
                    attempts += 1;
                }
                created => return created,
            }
        }
    }

    async fn create_named_service(
        &self,
        spec: api::ServiceSpec,
        registry_auth: &str,
    ) -> Result<api::ServiceCreateResponse> {
        let mut spec = self.service_spec(spec).await?;
        let mut warnings = self.check_policy_labels(&spec, None)?;
        if let Some(container) = container_spec(&mut spec) {
            container.pull_options = pull_options(registry_auth);
        }
        let mut more = Vec::from_iter(self.pin_image(&mut spec, None, true).await?);
        more.extend(self.look_for_volumes(&spec).await?);
        more.extend(self.closed_port_warnings(&spec).await);
        add_warnings(&mut warnings, more);
        let made = self
            .control()?
            .create_service(spec)
            .await
            .map_err(errors::from_status)?;
        Ok(api::ServiceCreateResponse {
            id: made.id.clone(),
            warnings,
        })
    }

    /// Without a new `registry_auth`, the service gets the credentials that `auth_from` names.
    pub async fn service_update(
        &self,
        id: &str,
        version: u64,
        spec: api::ServiceSpec,
        rollback: bool,
        registry_auth: &str,
        auth_from: AuthFrom,
    ) -> Result<(api::ServiceUpdateResponse, Update)> {
        let service = self.find_service(id).await?;
        // A spec that was read from the API names its runtime.
        let is_rewritten = spec.task_template.runtime.is_empty();
        let mut spec = self.service_spec(spec).await?;
        Deploy::restore_mode(&service, &mut spec);
        let mut warnings = self.check_policy_labels(&spec, service.spec.as_ref())?;
        if let Some(container) = container_spec(&mut spec) {
            let mut old = match auth_from {
                AuthFrom::PreviousSpec => service.previous_spec.clone(),
                _ => service.spec.clone(),
            };
            let old = old.as_mut().and_then(container_spec);
            container.pull_options = pull_options(registry_auth)
                .or_else(|| old.and_then(|container| container.pull_options.clone()));
        }
        if !rollback {
            let mut more = Vec::from_iter(
                self.pin_image(&mut spec, Some(&service), is_rewritten)
                    .await?,
            );
            more.extend(self.look_for_volumes(&spec).await?);
            more.extend(self.closed_port_warnings(&spec).await);
            if Demand::of(&self.manager()?.view(), &spec).exceeds(PER_SERVICE) {
                more.push(format!(
                    "The service still asks for more than {} tasks or {} MiB, so it gets no further tasks: scale it down.",
                    PER_SERVICE.tasks,
                    PER_SERVICE.bytes >> 20
                ));
            }
            add_warnings(&mut warnings, more);
        }
        let updated = self
            .control()?
            .update_service(&service.id, version, spec, rollback)
            .await
            .map_err(errors::from_status)?;
        let update = Update::new(&service, &updated, rollback);
        Ok((api::ServiceUpdateResponse { warnings }, update))
    }

    pub async fn service_remove(&self, id: &str) -> Result<()> {
        let service = self.find_service(id).await?;
        self.control()?
            .remove_service(&service.id)
            .await
            .map_err(errors::from_status)
    }

    async fn closed_port_warnings(&self, spec: &pb::ServiceSpec) -> Vec<String> {
        let ports = spec.endpoint.iter().flat_map(|endpoint| &endpoint.ports);
        let publish = |port: &pb::PortConfig| {
            let number = u16::try_from(port.published_port)
                .ok()
                .filter(|number| *number > 0)?;
            Some(cnm::model::Publish {
                protocol: convert::PROTOCOL.word(port.protocol),
                target: number,
                count: 1,
                host_ip: String::new(),
                host: Some((number, number)),
            })
        };
        let ports = cnm::ports::merge_ports(ports.filter_map(publish).collect());
        self.node.networks.closed_port_warnings(&ports, true).await
    }

    /// Checks the spec and replaces the names of networks by ids. Only swarm networks are allowed.
    async fn service_spec(&self, mut spec: api::ServiceSpec) -> Result<pb::ServiceSpec> {
        let publish_options = publish_options(spec.annotations.labels.iter().flatten())?;
        balance(spec.annotations.labels.iter().flatten())?;
        let container = spec.task_template.container_spec.iter();
        let mut labels: policy::Labels =
            container.flat_map(|c| c.labels.clone()).flatten().collect();
        host_access::apply(&labels, &mut HostConfig::default())?;
        check_service_labels(&spec)?;
        if let Some(label) = [homes::LABEL, homes::WRITERS, schedule::LABEL]
            .iter()
            .find(|label| labels.contains_key(**label))
        {
            return Err(Error::invalid(format!(
                "{label} is a label of the service, not of its containers: in a stack, put it under deploy.labels"
            )));
        }
        labels.extend(spec.annotations.labels.clone().unwrap_or_default());
        if let Some(value) = labels.get(homes::LABEL)
            && value.parse::<bool>().is_err()
        {
            return Err(Error::invalid(format!(
                "label {} must be true or false, not {value:?}",
                homes::LABEL
            )));
        }
        if let Some(value) = labels.get(homes::WRITERS)
            && !["one", "many"].contains(&value.as_str())
        {
            return Err(Error::invalid(format!(
                "label {} must be one or many, not {value:?}",
                homes::WRITERS
            )));
        }
        policy::Policy::of_labels(&labels)?;
        let view = self.view().await?;
        let service_networks = spec.networks.take().unwrap_or_default();
        let networks = spec.task_template.networks.get_or_insert_default();
        if networks.is_empty() {
            *networks = service_networks;
        }
        for network in networks {
            let target = &mut network.target;
            let found = find(&view.networks, target);
            if let Ok(found) = &found
                && is_exact(target, &found.id, &found.name())
            {
                target.clone_from(&found.id);
                continue;
            }
            // The name of a local network takes precedence over a prefix of a swarm network's id.
            let local = self.node.networks.inspect(target, false, "local").await;
            match (found, local) {
                (Ok(found), Err(_)) => target.clone_from(&found.id),
                (_, Ok(local)) => {
                    return Err(Error::forbidden(format!(
                        "The network {} cannot be used with services. Only networks scoped to the swarm can be used, such as those created with the overlay driver.",
                        local.name
                    )));
                }
                (Err(missing), Err(_)) => return Err(missing),
            }
        }
        let targets = spec.task_template.networks.iter().flatten();
        for network in targets.filter_map(|network| view.networks.get(&network.target)) {
            let driver = network
                .spec
                .as_ref()
                .and_then(|spec| spec.driver_config.as_ref())
                .map_or("", |driver| &driver.name);
            if policy::has_policy(&labels) && !matches!(driver, "" | "overlay" | "bridge") {
                return Err(Error::invalid(format!(
                    "a policy cannot be enforced on network {}: its driver is {driver}",
                    network.name()
                )));
            }
        }
        let mut spec = convert::service_spec_pb(spec)?;
        if let Some(endpoint) = &mut spec.endpoint {
            publish_options.apply_to(&mut endpoint.ports)?;
        }
        Ok(spec)
    }
}

/// Returns a random name that no service has.
fn free_name(view: &State) -> Result<String> {
    for attempt in 0..NAME_ATTEMPTS {
        let name = engine::random_name(attempt)?;
        if view.id_of(Kind::Service, &name).is_none() {
            return Ok(name);
        }
    }
    Ok(swarm::id::new_id())
}

/// Checks the service's own labels that Pontoon reads.
fn check_service_labels(spec: &api::ServiceSpec) -> Result<()> {
    let Some(labels) = &spec.annotations.labels else {
        return Ok(());
    };
    if let Some(label) = devices::LABELS
        .iter()
        .find(|label| labels.contains_key(**label))
    {
        return Err(Error::invalid(format!(
            "{label} is a label of the service's containers: write --container-label, or in a stack labels instead of deploy.labels"
        )));
    }
    let Some(text) = labels.get(schedule::LABEL) else {
        return Ok(());
    };
    if spec.mode.replicated_job.is_none() && spec.mode.global_job.is_none() {
        return Err(Error::invalid(format!(
            "label {} needs the mode replicated-job or global-job",
            schedule::LABEL
        )));
    }
    Schedule::parse(text).map(drop).map_err(Error::invalid)
}

fn add_warnings(warnings: &mut Option<Vec<String>>, more: Vec<String>) {
    if !more.is_empty() {
        warnings.get_or_insert_default().extend(more);
    }
}

fn container_spec(spec: &mut pb::ServiceSpec) -> Option<&mut pb::ContainerSpec> {
    match spec.task.as_mut()?.runtime.as_mut()? {
        pb::task_spec::Runtime::Container(container) => Some(container),
        _ => None,
    }
}

fn pull_options(registry_auth: &str) -> Option<pb::container_spec::PullOptions> {
    (!registry_auth.is_empty()).then(|| pb::container_spec::PullOptions {
        registry_auth: registry_auth.to_owned(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_random_name_is_not_one_that_is_taken() {
        let mut tx = raft_store::Tx::new(State::default(), std::time::UNIX_EPOCH);
        // Among so many names without a number, some would be equal.
        for id in 0..1000 {
            let mut spec = pb::ServiceSpec::default();
            spec.annotations.get_or_insert_default().name = free_name(tx.state()).unwrap();
            let service = pb::Service {
                id: id.to_string(),
                spec: Some(spec),
                ..Default::default()
            };
            tx.create(service).unwrap();
        }
    }
}
