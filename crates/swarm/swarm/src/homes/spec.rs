//! Reads the rules for a service's data from its labels, mode and placement.

use swarm_wire::pb;
use swarm_wire::pb::service_spec::Mode;

use crate::constraint;

/// A service's label. With `false`, its tasks start without their data rather than wait.
pub const LABEL: &str = "pontoon.stay-with-volumes";
/// A service's label. With `many`, a task may start while its predecessor still writes.
pub const WRITERS: &str = "pontoon.writers";

pub(super) fn label(annotations: Option<&pb::Annotations>) -> Option<bool> {
    Some(annotations?.labels.get(LABEL)? != "false")
}

pub fn has_opted_out(task: &pb::Task) -> bool {
    label(task.service_annotations.as_ref()) == Some(false)
}

pub(super) fn with_spec(spec: &pb::ServiceSpec) -> pb::Service {
    pb::Service {
        spec: Some(spec.clone()),
        ..Default::default()
    }
}

pub(super) fn has_many_writers(spec: &pb::ServiceSpec) -> bool {
    let annotations = spec.annotations.as_ref();
    annotations.is_some_and(|own| own.labels.get(WRITERS).is_some_and(|value| value == "many"))
}

/// Returns how many tasks run at once. A global service has no choice of nodes, and gets `None`.
pub(super) fn width(spec: &pb::ServiceSpec) -> Option<u64> {
    match spec.mode.as_ref()? {
        Mode::Replicated(mode) => Some(mode.replicas),
        Mode::ReplicatedJob(job) => Some(job.max_concurrent),
        Mode::Global(_) | Mode::GlobalJob(_) => None,
    }
}

pub(super) fn is_job(spec: &pb::ServiceSpec) -> bool {
    matches!(spec.mode, Some(Mode::ReplicatedJob(_)))
}

/// Whether the service's tasks go where their data is.
pub(super) fn is_tied(spec: &pb::ServiceSpec) -> bool {
    width(spec).is_some() && label(spec.annotations.as_ref()) != Some(false)
}

pub(super) fn placement(spec: &pb::ServiceSpec) -> Option<&pb::Placement> {
    spec.task.as_ref()?.placement.as_ref()
}

/// Returns the most replicas that one node may have.
pub(super) fn per_node(spec: &pb::ServiceSpec) -> u64 {
    match placement(spec).map_or(0, |placement| placement.max_replicas) {
        0 => u64::MAX,
        limit => limit,
    }
}

/// Whether a rule of the user's spreads the replicas over several nodes.
pub(super) fn spreads(spec: &pb::ServiceSpec) -> bool {
    let width = width(spec).unwrap_or(0);
    let has_preferences = placement(spec).is_some_and(|rules| !rules.preferences.is_empty());
    width > per_node(spec) || width > 1 && has_preferences
}

pub(super) fn node_filter(spec: &pb::ServiceSpec) -> impl Fn(&pb::Node) -> bool + use<> {
    let constraints = placement(spec).map_or(&[][..], |placement| &placement.constraints);
    let constraints = constraint::parse(constraints).unwrap_or_default();
    move |node| {
        constraints
            .iter()
            .all(|constraint| constraint.matches(node))
    }
}

pub(super) fn stack(spec: &pb::ServiceSpec) -> Option<&String> {
    let labels = &spec.annotations.as_ref()?.labels;
    labels.get("com.docker.stack.namespace")
}
