//! Finds the tasks that need a node which enforces policies.

use peers::Protection;
use policy::{Labels, Policy};
use swarm_wire::pb;

use crate::ext::NetworkExt as _;

/// Whether the labels of a task, or the options of its networks, have rules that drop packets.
pub fn are_enforced(task: &pb::Task) -> bool {
    let mut labels = Labels::new();
    if let Some(spec) = &task.spec
        && let Some(pb::task_spec::Runtime::Container(container)) = &spec.runtime
    {
        labels.clone_from(&container.labels);
    }
    if let Some(service) = &task.service_annotations {
        labels.extend(service.labels.clone());
    }
    let own = Policy::of_labels(&labels).unwrap_or_else(|_| Policy::closed(&labels));
    let networks = task.networks.iter();
    let networks = networks.filter_map(|attachment| attachment.network.as_deref());
    let networks = Vec::from_iter(networks.filter(|n| !n.is_ingress()).map(of_network));
    let outside = own.clone().beside(networks.iter().cloned());
    let inside = networks.iter().map(|network| own.clone().on(network));
    inside
        .chain([outside])
        .any(|policy| policy.protection() == Protection::Enforce)
}

fn of_network(network: &pb::Network) -> Policy {
    let driver = network.spec.as_ref().and_then(|s| s.driver_config.as_ref());
    let options = driver.map_or_default(|driver| driver.options.clone());
    Policy::of_network(&options, &Labels::new()).unwrap_or_else(|_| Policy::closed(&options))
}

#[cfg(test)]
mod tests {
    use super::*;

    const RULE: (&str, &str) = ("pontoon.allow.from", "service app");
    const AUDIT: (&str, &str) = ("pontoon.policy", "audit");

    fn labels(pairs: &[(&str, &str)]) -> Labels {
        let pairs = pairs.iter();
        Labels::from_iter(pairs.map(|(key, value)| (key.to_string(), value.to_string())))
    }

    #[test]
    fn rules_of_the_service_or_its_network_count_unless_they_are_audited() {
        for (of_service, of_network, expected) in [
            (&[][..], &[][..], false),
            (&[RULE], &[], true),
            (&[], &[RULE], true),
            (&[RULE, AUDIT], &[], false),
            (&[RULE], &[AUDIT], false),
            (&[AUDIT], &[RULE], false),
        ] {
            let mut network = pb::Network::default();
            let spec = network.spec.get_or_insert_default();
            spec.driver_config.get_or_insert_default().options = labels(of_network);
            let mut task = pb::Task::default();
            task.service_annotations.get_or_insert_default().labels = labels(of_service);
            task.networks.push(pb::NetworkAttachment {
                network: Some(swarm_wire::Shared(network.into())),
                ..Default::default()
            });
            assert_eq!(
                are_enforced(&task),
                expected,
                "{of_service:?} {of_network:?}"
            );
        }
    }
}
