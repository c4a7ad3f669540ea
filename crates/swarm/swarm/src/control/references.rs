//! A service's references to secrets, configs and networks.

use raft_store::State;
use swarm_wire::pb;
use swarm_wire::pb::task_spec::Runtime;

use crate::versions;

/// Checks that the spec's secrets and configs exist.
pub(super) fn check_payloads_exist(state: &State, spec: &pb::ServiceSpec) -> Result<(), String> {
    let Some(Runtime::Container(container)) =
        spec.task.as_ref().and_then(|task| task.runtime.as_ref())
    else {
        return Ok(());
    };
    let name = |annotations: &Option<pb::Annotations>| {
        annotations.as_ref().map(|a| versions::name(a).to_owned())
    };
    check_exist(
        "secret",
        container.secrets.iter().map(|reference| {
            let secret = state.secrets.get(&reference.secret_id);
            let found = secret.and_then(|secret| name(&secret.spec.as_ref()?.annotations));
            (reference.secret_name.as_str(), found)
        }),
    )?;
    check_exist(
        "config",
        container.configs.iter().map(|reference| {
            let config = state.configs.get(&reference.config_id);
            let found = config.and_then(|config| name(&config.spec.as_ref()?.annotations));
            (reference.config_name.as_str(), found)
        }),
    )
}

/// Checks that each reference has the id and the name of an existing object.
fn check_exist<'a>(
    kind: &str,
    references: impl Iterator<Item = (&'a str, Option<String>)>,
) -> Result<(), String> {
    let missing = references.filter(|(name, found)| found.as_deref() != Some(name));
    let missing: Vec<_> = missing.map(|(name, _)| name).collect();
    let plural = if missing.len() == 1 { "" } else { "s" };
    match missing.is_empty() {
        true => Ok(()),
        false => Err(format!("{kind}{plural} not found: {}", missing.join(", "))),
    }
}

pub(super) fn network_ids(spec: &pb::ServiceSpec) -> impl Iterator<Item = &String> {
    let task_networks = spec.task.iter().flat_map(|task| &task.networks);
    spec.networks
        .iter()
        .chain(task_networks)
        .map(|config| &config.target)
}

pub(super) fn check_networks_exist(state: &State, spec: &pb::ServiceSpec) -> Result<(), String> {
    match network_ids(spec).find(|id| !state.networks.contains_key(id)) {
        Some(id) => Err(format!("network {id} not found")),
        None => Ok(()),
    }
}

/// Checks that nothing was removed that a previous spec needs.
pub(crate) fn check_rollback(state: &State, previous: &pb::ServiceSpec) -> Result<(), String> {
    check_networks_exist(state, previous)?;
    check_payloads_exist(state, previous)
}
