//! Shows an object as its client has asked for it, where its node has got something else. Otherwise Ansible or Terraform would replace it.

use engine_types::container::Config;
use serde_json::{Value, json};
pub use swarm::REQUESTED_DRIVER_LABEL;

/// Marks a volume that was created without a node's name.
pub const MOVABLE: &str = "pontoon.movable";
/// A container's rules from the environment, and its volumes of the form `NODE/NAME`.
const REQUESTED: &str = "pontoon.requested";

pub(crate) fn note(config: &mut Config, requested: &[String]) {
    if !requested.is_empty() {
        config
            .labels
            .get_or_insert_default()
            .insert(REQUESTED.into(), json!(requested).to_string());
    }
}

pub fn take_label(object: &mut Value, name: &str) -> Option<String> {
    let value = object.get_mut("Labels")?.as_object_mut()?.remove(name)?;
    Some(value.as_str()?.to_owned())
}

/// Rewrites the answer to `docker inspect`.
pub fn container(container: &mut Value) {
    let label = container
        .get_mut("Config")
        .and_then(|config| take_label(config, REQUESTED));
    let requested: Vec<String> = label
        .and_then(|json| serde_json::from_str(&json).ok())
        .unwrap_or_default();
    let (rules, volumes): (Vec<_>, Vec<_>) =
        requested.into_iter().partition(|text| text.contains(':'));
    if let Some(env) = container.pointer_mut("/Config/Env")
        && !rules.is_empty()
    {
        let own = env.as_array().into_iter().flatten().cloned();
        *env = rules.into_iter().map(Value::from).chain(own).collect();
    }
    for (node, name) in volumes.iter().filter_map(|volume| volume.split_once('/')) {
        for (list, field) in [("/HostConfig/Binds", ""), ("/HostConfig/Mounts", "/Source")] {
            for mount in container
                .pointer_mut(list)
                .and_then(Value::as_array_mut)
                .into_iter()
                .flatten()
            {
                if let Some(Value::String(source)) = mount.pointer_mut(field)
                    && source.split(':').next() == Some(name)
                {
                    *source = format!("{node}/{source}");
                }
            }
        }
    }
}
