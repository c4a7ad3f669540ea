//! What a service's label and mode say.

use swarm_wire::pb;
use swarm_wire::pb::service_spec::Mode;

/// A service's label, and an entry of the record `defaults`.
pub const LABEL: &str = "pontoon.stay-with-volumes";

pub(super) fn label(annotations: Option<&pb::Annotations>) -> Option<bool> {
    Some(annotations?.labels.get(LABEL)? != "false")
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
