//! Shows a service to the docker CLI that waits for its deploy, so that the command's exit status tells the result.

use std::sync::Arc;
use std::time::SystemTime;

use raft_store::State;
use swarm::{Outcome, schedule};
use swarm_wire::pb;
use swarm_wire::pb::service_spec::Mode;
use swarm_wire::pb::update_status::UpdateState;

/// A request that has created or updated a service.
#[derive(Clone, Copy)]
pub struct Deploy {
    pub sent: SystemTime,
    pub is_rollback: bool,
}

/// A scheduled job is shown with this mode, in which there is no task to wait for.
fn idle_mode() -> Option<Mode> {
    Some(Mode::ReplicatedJob(pb::ReplicatedJob::default()))
}

impl Deploy {
    /// Behind a proxy, the next command may get the same connection, and send back the mode that was shown there.
    pub(super) fn restore_mode(stored: &pb::Service, sent: &mut pb::ServiceSpec) {
        if let Some(spec) = &stored.spec
            && schedule::text(spec).is_some()
            && sent.mode == idle_mode()
        {
            sent.mode = spec.mode;
        }
    }

    pub(super) fn show(self, view: &State, stored: &Arc<pb::Service>) -> pb::Service {
        let mut shown = pb::Service::clone(stored);
        if let Some(spec) = &mut shown.spec
            && schedule::text(spec).is_some()
            && !is_forced(stored)
        {
            spec.mode = idle_mode();
            shown.job_status.get_or_insert_default().job_iteration =
                Some(pb::Version { index: u64::MAX });
            return shown;
        }
        let status = shown.update_status.as_ref().map(pb::UpdateStatus::state);
        let (state, message) = match swarm::outcome(view, stored, self.sent, self.is_rollback) {
            Outcome::Failed(cause) => (UpdateState::Paused, cause),
            Outcome::Finished => (UpdateState::Completed, "all tasks have finished".into()),
            // The CLI would take that for success. This way, it waits until all tasks have run for the monitor period.
            Outcome::Retrying if status == Some(UpdateState::Completed) => {
                (UpdateState::Updating, "update in progress".into())
            }
            Outcome::Retrying | Outcome::AsStored => return shown,
        };
        let status = shown.update_status.get_or_insert_default();
        status.set_state(state);
        status.message = encodings::printable(&message);
        shown
    }
}

fn is_forced(service: &pb::Service) -> bool {
    let count = |spec: &Option<pb::ServiceSpec>| Some(spec.as_ref()?.task.as_ref()?.force_update);
    count(&service.previous_spec).is_some_and(|former| count(&service.spec) > Some(former))
}
