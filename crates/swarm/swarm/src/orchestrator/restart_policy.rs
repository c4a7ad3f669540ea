//! Restart policies: whether a task is replaced, and after which delay.

use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use raft_store::Error;
use swarm_wire::pb;
use swarm_wire::pb::restart_policy::RestartCondition;

use crate::ext::{NodeExt as _, TaskExt};
use crate::pass::{Pass, duration, time};

const DEFAULT_DELAY: Duration = Duration::from_secs(5);
/// The label of a task that was kept while its node was down: when the node returned, in seconds since 1970, or else empty.
const OUTAGE: &str = "pontoon.outage";
/// How long a node that has returned may take to report what has become of its tasks.
const REPORT_TIME: Duration = Duration::from_secs(60);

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
        RestartCondition::OnFailure if has_completed(task) => return false,
        RestartCondition::OnFailure | RestartCondition::Any => {}
    }
    let Some(policy) = policy.filter(|policy| policy.max_attempts > 0) else {
        return true;
    };
    let created = |task: &pb::Task| task.meta.as_ref().and_then(|meta| meta.created_at);
    let mut same_spec: Vec<_> = slot
        .iter()
        .filter(|t| t.spec_version == task.spec_version && t.job_iteration == task.job_iteration)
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

/// Marks a task that goes on although its node is down.
pub fn note_outage(pass: &mut Pass, task: &pb::Task, node: &pb::Node) -> Result<(), Error> {
    let value = if node.evicts(task) {
        String::new()
    } else if node.state() == pb::node_status::State::Ready && outage(task) == Some("") {
        pass.now
            .duration_since(UNIX_EPOCH)
            .unwrap_or_default()
            .as_secs()
            .to_string()
    } else {
        return Ok(());
    };
    pass.change_task(&task.id, |task| {
        let labels = &mut task.annotations.get_or_insert_default().labels;
        labels.insert(OUTAGE.into(), value);
    })
}

fn outage(task: &pb::Task) -> Option<&str> {
    Some(task.annotations.as_ref()?.labels.get(OUTAGE)?)
}

/// A program exits with 0 when its host shuts down. That is no completion: any other task would have been replaced.
fn has_completed(task: &pb::Task) -> bool {
    let ended = task.changed_at().as_ref().and_then(time);
    let is_by_outage = outage(task).is_some_and(|returned| match returned.parse::<u32>() {
        Ok(seconds) => {
            ended <= Some(UNIX_EPOCH + Duration::from_secs(seconds.into()) + REPORT_TIME)
        }
        Err(_) => true,
    });
    task.observed() == pb::TaskState::Complete && !is_by_outage
}
