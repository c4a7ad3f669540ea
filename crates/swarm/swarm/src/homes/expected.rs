//! Tells a node which volumes a task has to find there. If one was pruned or its disk is absent, the node would create it anew.

use raft_store::State;
use swarm_wire::pb;

use super::places;
use super::record::{self, VOLUME};
use super::tie::stays;
use crate::ext::TaskExt as _;

/// A task's label with a word `NODE-ID/VOLUME` for each of them.
const EXPECTS: &str = "pontoon.expects-volumes";

fn marks(task: &pb::Task) -> impl Iterator<Item = (&str, &str)> {
    let words = task
        .annotations
        .as_ref()
        .and_then(|own| own.labels.get(EXPECTS));
    let words = words.into_iter().flat_map(|words| words.split(' '));
    words.filter_map(|word| word.split_once('/'))
}

pub fn expects_volume(task: &pb::Task, name: &str) -> bool {
    marks(task).any(|mark| mark == (&task.node_id, name))
}

/// Marks a new task with the volumes of its predecessors. One without any may start afresh: its service is new, or was scaled
/// to 0, which is when users empty a database.
pub(crate) fn expect_volumes(state: &State, service: &pb::Service, task: &mut pb::Task) {
    let user = places::user(task);
    if user.is_job() || !stays(state, service) {
        return;
    }
    let mut predecessors = Vec::from_iter(state.service_tasks(&service.id));
    predecessors
        .retain(|old| old.slot == task.slot && old.desired_state() != pb::TaskState::Remove);
    let has_used = |old: &pb::Task, node: &str, name: &str| {
        let has_run = (pb::TaskState::Running..=pb::TaskState::Failed).contains(&old.observed());
        // The rejected tasks push the one that has run out of the history.
        has_run && old.node_id == node || marks(old).any(|mark| mark == (node, name))
    };
    let mut words = Vec::new();
    for place in places::written(task) {
        let Some(name) = place.strip_prefix(VOLUME) else {
            continue;
        };
        for (node, copy) in record::copies(state, &place) {
            if copy.users.contains(&user)
                && predecessors.iter().any(|old| has_used(old, node, name))
            {
                words.push(format!("{node}/{name}"));
            }
        }
    }
    if !words.is_empty() {
        let labels = &mut task.annotations.get_or_insert_default().labels;
        labels.insert(EXPECTS.into(), words.join(" "));
    }
}
