//! How strongly a service is tied to its data.

use raft_store::State;
use swarm_wire::pb;

use super::places;
use super::spec::{LABEL, is_job, label, width};
use crate::records;

pub const DEFAULTS: &str = "defaults";

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Tie {
    /// The task goes to another node if its home cannot take it.
    Prefers,
    Stays,
}

pub fn stays_by_default(state: &State) -> bool {
    let value = records::read(state, DEFAULTS).and_then(|defaults| defaults.get(LABEL));
    value.is_some_and(|value| value == "true")
}

/// Returns how a service's tasks are tied to the data that they write.
pub(crate) fn tie(state: &State, spec: &pb::ServiceSpec) -> Option<Tie> {
    let width = width(spec)?;
    if let Some(stays) = label(spec.annotations.as_ref()) {
        return stays.then_some(Tie::Stays);
    }
    let volumes = places::volume_names(spec.task.as_ref());
    if volumes.is_empty() {
        return None;
    }
    if stays_by_default(state) && !is_job(spec) {
        return Some(Tie::Stays);
    }
    let has_own_data = width <= 1 || volumes.iter().any(|name| name.contains(".Task.Slot"));
    has_own_data.then_some(Tie::Prefers)
}

pub(crate) fn stays(state: &State, service: &pb::Service) -> bool {
    let spec = service.spec.as_ref();
    spec.is_some_and(|spec| tie(state, spec) == Some(Tie::Stays))
}
