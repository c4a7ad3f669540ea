//! CPUs, memory and generic resources. Generic resources are counted (`ssd=3`) or named (`gpu=UUID1`).
//!
//! Reserving one particular device (`NamedResourceSpec`) needs the API and Pontoon's managers.

use std::collections::BTreeMap;

use engine_types::{Error, Result, swarm};
use swarm_wire::pb;
use swarm_wire::pb::generic_resource::Resource;

use super::common::each;

pub fn resources_json(r: &pb::Resources) -> swarm::Resources {
    swarm::Resources {
        nano_cpus: r.nano_cpus,
        memory_bytes: r.memory_bytes,
        generic_resources: generic_json(&r.generic),
    }
}

pub fn resources_pb(r: swarm::Resources) -> pb::Resources {
    pb::Resources {
        nano_cpus: r.nano_cpus,
        memory_bytes: r.memory_bytes,
        generic: generic_pb(r.generic_resources.unwrap_or_default()),
    }
}

pub fn generic_json(resources: &[pb::GenericResource]) -> Option<Vec<swarm::GenericResource>> {
    each(resources, |r| match r.resource.clone() {
        Some(Resource::DiscreteResourceSpec(r)) => discrete(r.kind, r.value),
        Some(Resource::NamedResourceSpec(r)) => named(r.kind, r.value),
        None => swarm::GenericResource::default(),
    })
}

pub fn generic_pb(resources: Vec<swarm::GenericResource>) -> Vec<pb::GenericResource> {
    let one = |r: swarm::GenericResource| {
        let resource = match (r.discrete_resource_spec, r.named_resource_spec) {
            (Some(r), _) => Some(Resource::DiscreteResourceSpec(
                pb::DiscreteGenericResource {
                    kind: r.kind,
                    value: r.value,
                },
            )),
            (None, Some(r)) => Some(Resource::NamedResourceSpec(pb::NamedGenericResource {
                kind: r.kind,
                value: r.value,
            })),
            (None, None) => None,
        };
        pb::GenericResource { resource }
    };
    resources.into_iter().map(one).collect()
}

fn discrete(kind: String, value: i64) -> swarm::GenericResource {
    swarm::GenericResource {
        discrete_resource_spec: Some(swarm::DiscreteGenericResource { kind, value }),
        ..Default::default()
    }
}

fn named(kind: String, value: String) -> swarm::GenericResource {
    swarm::GenericResource {
        named_resource_spec: Some(swarm::NamedGenericResource { kind, value }),
        ..Default::default()
    }
}

/// Reads the daemon's `--node-generic-resource` flags: `ssd=3` for three SSDs, `gpu=UUID1` and `gpu=UUID2` for two named GPUs.
pub fn generic_resources(flags: &[String]) -> Result<Vec<swarm::GenericResource>> {
    let bad = |text: String| Error::invalid(format!("could not parse GenericResource: {text}"));
    let mut kinds: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for flag in flags {
        match flag.split('=').map(str::trim).collect::<Vec<_>>()[..] {
            [kind, value] if !kind.is_empty() && !value.is_empty() => {
                kinds.entry(kind).or_default().push(value);
            }
            _ => {
                return Err(bad(format!(
                    "incorrect term {flag}, missing '=' or malformed expression"
                )));
            }
        }
    }
    let mut resources = Vec::new();
    for (kind, values) in kinds {
        let number = |value: &str| value.parse::<i64>().ok();
        match (&values[..], number(values[0])) {
            ([_], Some(value)) if value < 0 => {
                return Err(bad(format!("cannot ask for negative resource {kind}")));
            }
            ([_], Some(value)) => resources.push(discrete(kind.into(), value)),
            _ if values.iter().any(|value| number(value).is_some()) => {
                return Err(bad(format!(
                    "mixed discrete and named resources in expression '{kind}={values:?}'"
                )));
            }
            _ => resources.extend(values.iter().map(|v| named(kind.into(), (*v).into()))),
        }
    }
    Ok(resources)
}

/// The environment variables that tell a container its resources: `DOCKER_RESOURCE_GPU=UUID1,UUID2`.
pub fn generic_environment(assigned: &[pb::GenericResource]) -> Vec<String> {
    let mut kinds: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for resource in assigned.iter().filter_map(|r| r.resource.as_ref()) {
        let (kind, value) = match resource {
            Resource::DiscreteResourceSpec(r) => (&r.kind, r.value.to_string()),
            Resource::NamedResourceSpec(r) => (&r.kind, r.value.clone()),
        };
        kinds.entry(kind.to_uppercase()).or_default().push(value);
    }
    let variable = |(kind, values): (String, Vec<String>)| {
        format!("DOCKER_RESOURCE_{kind}={}", values.join(","))
    };
    kinds.into_iter().map(variable).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn generic_resources_are_counted_or_named() {
        let read = |flags: &[&str]| {
            let flags: Vec<String> = flags.iter().map(|f| (*f).to_owned()).collect();
            let read = generic_resources(&flags).map_err(|e| e.message)?;
            let given = generic_pb(read.clone());
            assert_eq!(generic_json(&given).unwrap_or_default(), read);
            Ok::<_, String>(generic_environment(&given))
        };
        assert_eq!(read(&[]), Ok(vec![]));
        assert_eq!(
            read(&["ssd=3", "gpu=a", "gpu=b", "gpu = c"]),
            Ok(vec![
                "DOCKER_RESOURCE_GPU=a,b,c".into(),
                "DOCKER_RESOURCE_SSD=3".into()
            ])
        );
        for (flags, error) in [
            (&["ssd"][..], "incorrect term ssd"),
            (&["a=b=c"], "incorrect term a=b=c"),
            (&["ssd=-1"], "negative resource ssd"),
            (&["gpu=1", "gpu=b"], "mixed discrete and named"),
            (&["gpu=1", "gpu=2"], "mixed discrete and named"),
        ] {
            assert!(read(flags).unwrap_err().contains(error), "{flags:?}");
        }
    }
}
