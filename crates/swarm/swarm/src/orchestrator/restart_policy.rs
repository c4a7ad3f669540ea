//! Restart policies: whether a task is replaced, and after which delay.

use std::sync::Arc;
use std::time::Duration;

use swarm_wire::pb;
use swarm_wire::pb::restart_policy::RestartCondition;

use crate::ext::TaskExt;
use crate::pass::{duration, time};

const DEFAULT_DELAY: Duration = Duration::from_secs(5);

fn policy(task: &pb::Task) -> Option<&pb::RestartPolicy> {
    task.spec.as_ref()?.restart.as_ref()
}

/// Returns the delay before the task's replacement starts.
pub fn delay(task: &pb::Task) -> Duration {
    policy(task)
        .and_then(|policy| policy.delay.as_ref())
        .map_or(DEFAULT_DELAY, duration)
}

/// Whether the policy asks for a replacement of a task that has ended. `slot` contains all stored tasks of the task's slot. The
/// reaper keeps as many of them as the policy needs.
pub fn should_restart(slot: &[Arc<pb::Task>], task: &pb::Task) -> bool {
    let policy = policy(task);
    match policy.map_or(RestartCondition::Any, pb::RestartPolicy::condition) {
        RestartCondition::None => return false,
        RestartCondition::OnFailure if task.observed() == pb::TaskState::Complete => return false,
        RestartCondition::OnFailure | RestartCondition::Any => {}
    }
    let Some(policy) = policy.filter(|policy| policy.max_attempts > 0) else {
        return true;
    };
    let created = |task: &pb::Task| task.meta.as_ref().and_then(|meta| meta.created_at);
    let mut same_spec: Vec<_> = slot
        .iter()
        .filter(|t| t.spec_version == task.spec_version)
        .collect();
    same_spec.sort_by_key(|task| created(task).map(|at| (at.seconds, at.nanos)));
    // The first task is not a restart.
    let restarts = same_spec.into_iter().skip(1);
    let window = policy.window.as_ref().map_or(Duration::ZERO, duration);
    let ended = task.changed_at().as_ref().and_then(time);
    let attempts = match ended.filter(|_| !window.is_zero()) {
        None => restarts.count(),
        Some(ended) => restarts
            .filter_map(|task| time(&created(task)?))
            .filter(|at| *at + window > ended && *at <= ended)
            .count(),
    };
    (attempts as u64) < policy.max_attempts
}
