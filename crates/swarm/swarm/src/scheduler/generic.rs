//! Generic resources: a number of a kind (`ssd=2`) or named ones (`gpu=UUID1`).

use swarm_wire::pb;
use swarm_wire::pb::generic_resource::Resource;

/// Returns the generic resources that a task reserves.
pub fn reserved(task: &pb::Task) -> Vec<pb::GenericResource> {
    let resources = task.spec.as_ref().and_then(|spec| spec.resources.as_ref());
    let reserved = resources.and_then(|resources| resources.reservations.as_ref());
    reserved.map_or_default(|reserved| reserved.generic.clone())
}

/// Returns the generic resources of a node without the `assigned` ones.
pub fn available(node: &pb::Node, assigned: &[pb::GenericResource]) -> Vec<pb::GenericResource> {
    let resources = node.description.as_ref().and_then(|d| d.resources.as_ref());
    let mut left = resources.map_or_default(|resources| resources.generic.clone());
    remove(&mut left, assigned);
    left
}

fn remove(left: &mut Vec<pb::GenericResource>, resources: &[pb::GenericResource]) {
    for taken in resources {
        match &taken.resource {
            Some(Resource::NamedResourceSpec(_)) => left.retain(|resource| resource != taken),
            Some(Resource::DiscreteResourceSpec(taken)) => {
                for resource in left.iter_mut() {
                    if let Some(Resource::DiscreteResourceSpec(has)) = &mut resource.resource
                        && has.kind == taken.kind
                    {
                        has.value = has.value.saturating_sub(taken.value);
                    }
                }
            }
            None => {}
        }
    }
}

/// Chooses the resources for a task: first those that it names, then any of a kind. `None` if there are not enough.
pub fn choose(
    mut available: Vec<pb::GenericResource>,
    wanted: &[pb::GenericResource],
) -> Option<Vec<pb::GenericResource>> {
    let mut chosen = Vec::new();
    let (named, counted): (Vec<_>, Vec<_>) = wanted
        .iter()
        .partition(|wanted| matches!(wanted.resource, Some(Resource::NamedResourceSpec(_))));
    for wanted in named.into_iter().chain(counted) {
        let picked = pick(&available, wanted)?;
        remove(&mut available, &picked);
        chosen.extend(picked);
    }
    Some(chosen)
}

fn pick(
    available: &[pb::GenericResource],
    wanted: &pb::GenericResource,
) -> Option<Vec<pb::GenericResource>> {
    let Some(Resource::DiscreteResourceSpec(wanted)) = &wanted.resource else {
        return available.contains(wanted).then(|| vec![wanted.clone()]);
    };
    let number = usize::try_from(wanted.value).ok()?;
    let named: Vec<_> = available
        .iter()
        .filter(|has| matches!(&has.resource, Some(Resource::NamedResourceSpec(n)) if n.kind == wanted.kind))
        .take(number)
        .cloned()
        .collect();
    if named.len() == number && number > 0 {
        return Some(named);
    }
    let discrete = available.iter().any(|has| {
        matches!(&has.resource, Some(Resource::DiscreteResourceSpec(d))
            if d.kind == wanted.kind && d.value >= wanted.value)
    });
    discrete.then(|| {
        vec![pb::GenericResource {
            resource: Some(Resource::DiscreteResourceSpec(wanted.clone())),
        }]
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn discrete(kind: &str, value: i64) -> pb::GenericResource {
        pb::GenericResource {
            resource: Some(Resource::DiscreteResourceSpec(
                pb::DiscreteGenericResource {
                    kind: kind.into(),
                    value,
                },
            )),
        }
    }

    fn named(kind: &str, value: &str) -> pb::GenericResource {
        pb::GenericResource {
            resource: Some(Resource::NamedResourceSpec(pb::NamedGenericResource {
                kind: kind.into(),
                value: value.into(),
            })),
        }
    }

    #[test]
    fn resources_are_assigned_once() {
        let node = pb::Node {
            description: Some(pb::NodeDescription {
                resources: Some(pb::Resources {
                    generic: vec![discrete("ssd", 3), named("gpu", "a"), named("gpu", "b")],
                    ..Default::default()
                }),
                ..Default::default()
            }),
            ..Default::default()
        };
        let wanted = [discrete("ssd", 2), discrete("gpu", 1)];
        let all = available(&node, &[]);
        let given = choose(all.clone(), &wanted).unwrap();
        assert_eq!(given, [discrete("ssd", 2), named("gpu", "a")]);
        let left = available(&node, &given);
        assert_eq!(left, [discrete("ssd", 1), named("gpu", "b")]);
        assert_eq!(choose(left, &wanted), None);
        assert_eq!(choose(all.clone(), &[discrete("fpga", 1)]), None);

        let by_name = [discrete("gpu", 1), named("gpu", "a")];
        let given = choose(all.clone(), &by_name).unwrap();
        assert_eq!(given, [named("gpu", "a"), named("gpu", "b")]);
        assert_eq!(choose(all.clone(), &[named("gpu", "c")]), None);
        assert_eq!(choose(all, &[named("gpu", "a"), named("gpu", "a")]), None);
    }
}
