//! Tasks.

use engine_types::swarm;
use swarm_wire::pb;

use super::common::{annotations_json, each, meta_json, time_json};
use super::enums::TASK_STATE;
use super::network::network_json;
use super::resources::generic_json;
use super::service::{ports_json, task_spec_json};

pub fn task_json(task: &pb::Task) -> swarm::Task {
    let status = task.status.clone().unwrap_or_default();
    let mut annotations = annotations_json(task.annotations.as_ref());
    ::swarm::labels::hide(annotations.labels.get_or_insert_default());
    swarm::Task {
        id: task.id.clone(),
        meta: meta_json(task.meta.as_ref()),
        annotations,
        spec: task_spec_json(task.spec.as_ref()),
        service_id: task.service_id.clone(),
        slot: i64::try_from(task.slot).unwrap_or(i64::MAX),
        node_id: task.node_id.clone(),
        status: swarm::TaskStatus {
            timestamp: time_json(status.timestamp.as_ref()),
            state: TASK_STATE.word(status.state),
            message: status.message,
            err: status.err,
            container_status: status.runtime_status.map(
                |pb::task_status::RuntimeStatus::Container(c)| swarm::ContainerStatus {
                    container_id: c.container_id,
                    pid: c.pid.into(),
                    exit_code: c.exit_code.into(),
                },
            ),
            port_status: swarm::PortStatus {
                ports: status.port_status.and_then(|p| ports_json(&p.ports)),
            },
        },
        desired_state: TASK_STATE.word(task.desired_state),
        networks_attachments: each(&task.networks, |n| swarm::NetworkAttachment {
            network: n.network.as_deref().map_or_default(network_json),
            addresses: each(&n.addresses, |address| address.as_str().into()),
        }),
        generic_resources: generic_json(&task.assigned_generic_resources),
        job_iteration: task
            .job_iteration
            .map(|v| swarm::Version { index: v.index }),
        volumes: None,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn odd_addresses_of_other_managers_are_normalised_or_left_out() {
        let container = pb::ContainerSpec {
            dns_config: Some(pb::container_spec::DnsConfig {
                nameservers: vec!["pihole".into(), "FD00:0::1".into()],
                ..Default::default()
            }),
            ..Default::default()
        };
        let config = pb::IpamConfig {
            subnet: "10.01.0.0/24".into(),
            range: "all".into(),
            gateway: "10.1.0.1/24".into(),
            ..Default::default()
        };
        let network = pb::Network {
            ipam: Some(pb::IpamOptions {
                configs: vec![config],
                ..Default::default()
            }),
            ..Default::default()
        };
        let task = json!(task_json(&pb::Task {
            spec: Some(pb::TaskSpec {
                runtime: Some(pb::task_spec::Runtime::Container(container)),
                ..Default::default()
            }),
            networks: vec![pb::NetworkAttachment {
                network: Some(swarm_wire::Shared(network.into())),
                addresses: vec!["10.1.0".into()],
                ..Default::default()
            }],
            ..Default::default()
        }));
        assert_eq!(
            task["Spec"]["ContainerSpec"]["DNSConfig"]["Nameservers"],
            json!(["fd00::1"])
        );
        let attachment = &task["NetworksAttachments"][0];
        assert_eq!(attachment["Addresses"], json!([""]));
        assert_eq!(
            attachment["Network"]["IPAMOptions"]["Configs"],
            json!([{"Subnet": "10.1.0.0/24", "Gateway": "10.1.0.1"}])
        );
    }
}
