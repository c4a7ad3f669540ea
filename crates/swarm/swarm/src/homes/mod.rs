//! Knows which node holds which volume or folder, and finds a task's home by that. It does no I/O.
//!
//! ```text
//!   a task's mounts ─► places ─┬─► the copies in the nodes' records ─► home ─► scheduler
//!                              └─► the leader adds the task's node to them, once the task has started
//! ```

mod by_service;
mod choice;
mod commands;
mod messages;
mod places;
mod record;
mod upkeep;

use raft_store::State;
use swarm_wire::pb;
use swarm_wire::pb::service_spec::Mode;

pub use self::choice::used_copies;
pub(crate) use self::choice::{Home, home, outlasts_outage, slots_with_data};
pub use self::choice::{is_waiting, services_at_risk};
pub use self::commands::{Change, adopt, release, unknown_volumes, volumes};
pub use self::messages::{moved_from, remark, warnings};
pub(crate) use self::messages::{note_move, waiting_text};
pub(crate) use self::places::{may_have_home, share_data, writes_data};
pub use self::record::node_name;
pub(crate) use self::upkeep::{Upkeep, is_about_homes};
use crate::records;

/// A service's label, and an entry of [`DEFAULTS`].
pub const LABEL: &str = "pontoon.stay-with-volumes";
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

fn label(annotations: Option<&pb::Annotations>) -> Option<bool> {
    Some(annotations?.labels.get(LABEL)? != "false")
}

/// Returns how many tasks run at once. A global service has no choice of nodes, and gets `None`.
fn width(spec: &pb::ServiceSpec) -> Option<u64> {
    match spec.mode.as_ref()? {
        Mode::Replicated(mode) => Some(mode.replicas),
        Mode::ReplicatedJob(job) => Some(job.max_concurrent),
        Mode::Global(_) | Mode::GlobalJob(_) => None,
    }
}

fn is_job(spec: &pb::ServiceSpec) -> bool {
    matches!(spec.mode, Some(Mode::ReplicatedJob(_)))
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
