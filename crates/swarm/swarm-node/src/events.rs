//! Publishes changes of the managers' store as `docker events` of scope `swarm`.

use std::collections::BTreeMap;
use std::sync::Arc;

use engine::Events;
use raft_store::{Change, Commit, Object};
use swarm_wire::pb;
use tokio::sync::broadcast::Receiver;
use tokio::sync::broadcast::error::RecvError;
use tracing::warn;

use crate::convert::{node_json, service_json};

/// Returns when the manager has stopped.
pub async fn publish(mut commits: Receiver<Arc<Commit>>, events: Events) {
    loop {
        match commits.recv().await {
            Ok(commit) => publish_commit(&commit, &events),
            Err(RecvError::Lagged(missed)) => {
                warn!(missed, "swarm events lost: too many changes at once")
            }
            Err(RecvError::Closed) => return,
        }
    }
}

fn publish_commit(commit: &Arc<Commit>, events: &Events) {
    for change in &commit.changes {
        if let Some((kind, action, attributes)) = event(change) {
            events.publish(kind, action, change.object().id(), attributes, "swarm");
        }
        if let Some((service, attributes)) = move_without_volumes(change) {
            events.publish("service", "move", service, attributes, "swarm");
        }
    }
}

type Attributes = BTreeMap<String, String>;

/// Returns the service's id and the attributes, if the change assigns a task to another node than its slot's home.
fn move_without_volumes(change: &Change) -> Option<(&str, Attributes)> {
    let task = match change {
        Change::Created(Object::Task(new)) => new,
        Change::Updated {
            old: Object::Task(old),
            new: Object::Task(new),
        } if old.node_id.is_empty() => new,
        _ => return None,
    };
    let attributes = [
        (
            "volumes.node".into(),
            swarm::homes::moved_from(task)?.clone(),
        ),
        (
            "name".into(),
            task.service_annotations.as_ref()?.name.clone(),
        ),
        ("slot".into(), task.slot.to_string()),
    ];
    Some((&task.service_id, attributes.into()))
}

/// Returns type, action and attributes of the event, if the change has one. Changes of tasks and of the cluster object have none,
/// nor have updates of a node that users do not see.
fn event(change: &Change) -> Option<(&'static str, &'static str, Attributes)> {
    let kind = match change.object() {
        Object::Node(_) => "node",
        Object::Service(_) => "service",
        Object::Network(_) => "network",
        Object::Secret(_) => "secret",
        Object::Config(_) => "config",
        _ => return None,
    };
    let mut attributes: Attributes = [("name".to_owned(), name(change.object()))].into();
    let action = match change {
        Change::Created(_) => "create",
        Change::Removed(_) => "remove",
        Change::Updated { old, new } => {
            let differences = differences(old, new);
            // Heartbeats update the node object all the time.
            if differences.is_empty() && kind == "node" {
                return None;
            }
            for (field, old, new) in differences {
                if !old.is_empty() {
                    attributes.insert(format!("{field}.old"), old);
                }
                attributes.insert(format!("{field}.new"), new);
            }
            "update"
        }
    };
    Some((kind, action, attributes))
}

fn name(object: &Object) -> String {
    let annotations = match object {
        Object::Node(n) => {
            return n
                .description
                .as_ref()
                .map_or_else(String::new, |d| d.hostname.clone());
        }
        Object::Service(s) => s.spec.as_ref().and_then(|s| s.annotations.as_ref()),
        Object::Network(n) => n.spec.as_ref().and_then(|s| s.annotations.as_ref()),
        Object::Secret(s) => s.spec.as_ref().and_then(|s| s.annotations.as_ref()),
        Object::Config(c) => c.spec.as_ref().and_then(|s| s.annotations.as_ref()),
        _ => None,
    };
    annotations.map_or_else(String::new, |a| a.name.clone())
}

/// Returns `(field, old, new)` for each field that differs, out of those that Docker reports.
fn differences(old: &Object, new: &Object) -> Vec<(&'static str, String, String)> {
    let pairs = match (old, new) {
        (Object::Node(old), Object::Node(new)) => node(old, new),
        (Object::Service(old), Object::Service(new)) => service(old, new),
        _ => Vec::new(),
    };
    pairs
        .into_iter()
        .filter(|(_, old, new)| old != new)
        .collect()
}

fn node(old: &pb::Node, new: &pb::Node) -> Vec<(&'static str, String, String)> {
    let (old, new) = (node_json(old), node_json(new));
    let manager = |n: &engine_types::swarm::Node| n.manager_status.clone().unwrap_or_default();
    let leader = |n| if manager(n).leader { "true" } else { "false" }.to_owned();
    vec![
        ("state", old.status.state.clone(), new.status.state.clone()),
        (
            "availability",
            old.spec.availability.clone(),
            new.spec.availability.clone(),
        ),
        ("role", old.spec.role.clone(), new.spec.role.clone()),
        ("leader", leader(&old), leader(&new)),
        (
            "reachability",
            manager(&old).reachability,
            manager(&new).reachability,
        ),
    ]
}

fn service(old: &pb::Service, new: &pb::Service) -> Vec<(&'static str, String, String)> {
    let (old, new) = (service_json(old), service_json(new));
    let replicas = |s: &engine_types::swarm::Service| {
        let replicated = s.spec.mode.replicated.as_ref().and_then(|r| r.replicas);
        replicated.map_or_else(String::new, |r| r.to_string())
    };
    let image = |s: &engine_types::swarm::Service| {
        s.spec
            .task_template
            .container_spec
            .as_ref()
            .map_or_else(String::new, |c| c.image.clone())
    };
    let update = |s: &engine_types::swarm::Service| {
        s.update_status
            .as_ref()
            .map_or_else(String::new, |u| u.state.clone())
    };
    let mut fields = vec![
        ("replicas", replicas(&old), replicas(&new)),
        ("image", image(&old), image(&new)),
    ];
    // A new spec clears the status, which Docker does not report.
    if new.update_status.is_some() {
        fields.push(("updatestate", update(&old), update(&new)));
    }
    fields
}

#[cfg(test)]
mod tests {
    use super::*;

    fn service_of(replicas: u64) -> Object {
        Object::from(pb::Service {
            id: "s1".into(),
            spec: Some(pb::ServiceSpec {
                annotations: Some(pb::Annotations {
                    name: "web".into(),
                    ..Default::default()
                }),
                mode: Some(pb::service_spec::Mode::Replicated(pb::ReplicatedService {
                    replicas,
                })),
                ..Default::default()
            }),
            ..Default::default()
        })
    }

    #[test]
    fn scaling_a_service_is_an_event() {
        let (kind, action, attributes) = event(&Change::Updated {
            old: service_of(1),
            new: service_of(3),
        })
        .unwrap();
        let attributes: Vec<_> = attributes.iter().map(|(k, v)| format!("{k}={v}")).collect();
        assert_eq!((kind, action), ("service", "update"));
        assert_eq!(attributes, ["name=web", "replicas.new=3", "replicas.old=1"]);
        assert_eq!(event(&Change::Created(service_of(1))).unwrap().1, "create");
    }

    #[test]
    fn internal_changes_are_no_events() {
        let node = |version| {
            let meta = Some(pb::Meta {
                version: Some(pb::Version { index: version }),
                ..Default::default()
            });
            Object::from(pb::Node {
                id: "n1".into(),
                meta,
                ..Default::default()
            })
        };
        assert!(
            event(&Change::Updated {
                old: node(1),
                new: node(2)
            })
            .is_none()
        );
        assert!(event(&Change::Created(Object::from(pb::Task::default()))).is_none());
    }
}
