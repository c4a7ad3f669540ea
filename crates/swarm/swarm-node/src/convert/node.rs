//! Nodes.

use ::swarm::labels::{self, Approval, EXPIRED_CERTIFICATE, Report};
use engine_types::{Base64, Error, Result, swarm};
use swarm_wire::pb;

use super::common::{annotations_json, annotations_pb, each, meta_json, some_map};
use super::enums::{NODE_AVAILABILITY, NODE_ROLE, NODE_STATE, REACHABILITY};
use super::resources::resources_json;

pub fn node_json(node: &pb::Node) -> swarm::Node {
    let mut spec = node.spec.clone().unwrap_or_default();
    labels::hide(&mut spec.annotations.get_or_insert_default().labels);
    let status = node.status.clone().unwrap_or_default();
    swarm::Node {
        id: node.id.clone(),
        meta: meta_json(node.meta.as_ref()),
        spec: swarm::NodeSpec {
            annotations: annotations_json(spec.annotations.as_ref()),
            role: NODE_ROLE.word(spec.desired_role),
            availability: NODE_AVAILABILITY.word(spec.availability),
        },
        description: description(node.description.as_ref()),
        status: swarm::NodeStatus {
            state: NODE_STATE.word(status.state),
            message: match waits_for_approval(node) {
                true => format!(
                    "the node's certificate has expired: to let it come back, run `pontoon swarm approve {}`",
                    node.id
                ),
                false => Report::problem_of(node).unwrap_or(status.message),
            },
            addr: status.addr,
        },
        manager_status: node.manager_status.as_ref().map(|m| swarm::ManagerStatus {
            leader: m.leader,
            reachability: REACHABILITY.word(m.reachability),
            addr: m.addr.clone(),
        }),
    }
}

fn waits_for_approval(node: &pb::Node) -> bool {
    EXPIRED_CERTIFICATE.get(&node.spec) == Some(Approval::Waiting)
}

fn description(d: Option<&pb::NodeDescription>) -> swarm::NodeDescription {
    let Some(d) = d else {
        return swarm::NodeDescription::default();
    };
    let mut engine = d.engine.clone().unwrap_or_default();
    labels::hide(&mut engine.labels);
    let platform = d.platform.clone().unwrap_or_default();
    let resources = d.resources.clone().unwrap_or_default();
    swarm::NodeDescription {
        hostname: d.hostname.clone(),
        platform: swarm::Platform {
            architecture: platform.architecture,
            os: platform.os,
        },
        resources: resources_json(&resources),
        engine: swarm::EngineDescription {
            engine_version: engine.engine_version,
            labels: some_map(&engine.labels),
            plugins: each(&engine.plugins, |p| swarm::PluginDescription {
                r#type: p.r#type.clone(),
                name: p.name.clone(),
            }),
        },
        tls_info: d
            .tls_info
            .as_ref()
            .map_or_else(Default::default, |t| swarm::TLSInfo {
                trust_root: String::from_utf8_lossy(&t.trust_root).into_owned(),
                cert_issuer_subject: Some(Base64(t.cert_issuer_subject.clone())),
                cert_issuer_public_key: Some(Base64(t.cert_issuer_public_key.clone())),
            }),
        csi_info: None,
    }
}

/// Role and availability must be given, as in Docker: a missing role does not demote a manager.
pub fn node_spec_pb(spec: swarm::NodeSpec) -> Result<pb::NodeSpec> {
    for (field, value) in [("Role", &spec.role), ("Availability", &spec.availability)] {
        if value.is_empty() {
            return Err(Error::invalid(format!("invalid {field}: \"\"")));
        }
    }
    Ok(pb::NodeSpec {
        annotations: annotations_pb(spec.annotations),
        desired_role: NODE_ROLE.value(&spec.role)?,
        membership: pb::node_spec::Membership::Accepted.into(),
        availability: NODE_AVAILABILITY.value(&spec.availability)?,
    })
}
