//! Tells a node which volumes a task has to find there. If one was pruned or its disk is absent, the node would create it anew.

use raft_store::State;
use swarm_wire::pb;

use super::places;
use super::record;
use super::tie::stays;
use crate::ext::TaskExt as _;
use crate::pass::time;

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

pub fn expected_volumes(task: &pb::Task) -> Vec<&str> {
    let here = marks(task).filter(|(node, _)| *node == task.node_id);
    here.map(|(_, name)| name).collect()
}

/// Marks a new task with the volumes of its predecessor. One without a predecessor may start afresh: its service is new, or was scaled
/// to 0, which is when users empty a database.
pub(crate) fn expect_volumes(state: &State, service: &pb::Service, task: &mut pb::Task) {
    let user = places::user(task);
    if user.is_job() || !stays(state, service) {
        return;
    }
    let in_slot = state
        .service_tasks(&service.id)
        .filter(|old| old.slot == task.slot && old.desired_state() != pb::TaskState::Remove);
    let Some(old) = in_slot.max_by_key(|old| old.meta.and_then(|meta| time(&meta.created_at?)))
    else {
        return;
    };
    let has_run = (pb::TaskState::Running..=pb::TaskState::Failed).contains(&old.observed());
    let mut words = Vec::new();
    for mount in places::mounted(task) {
        let Some(name) = &mount.plain_volume else {
            continue;
        };
        let has_written = has_run && places::written(old).contains(&mount.place);
        for (node, copy) in record::copies(state, &mount.place) {
            // A predecessor that has only waited passes its marks on.
            let was_there =
                has_written && old.node_id == node || marks(old).any(|mark| mark == (node, name));
            if was_there && copy.users.contains(&user) {
                words.push(format!("{node}/{name}"));
            }
        }
    }
    if !words.is_empty() {
        let labels = &mut task.annotations.get_or_insert_default().labels;
        labels.insert(EXPECTS.into(), words.join(" "));
    }
}
