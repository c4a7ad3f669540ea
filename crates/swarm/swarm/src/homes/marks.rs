//! The labels in which the leader tells a node what a task has to find there.

use std::collections::{BTreeMap, BTreeSet};

use raft_store::State;
use serde::{Deserialize, Serialize};
use swarm_wire::pb;

use super::places::{self, Place};
use super::record::{self, User};
use super::spec::is_tied;
use crate::ext::TaskExt as _;
use crate::labels::DATA_MARKS;
use crate::pass::time;

/// A task's label with a word `NODE-ID/VOLUME` for each volume that has to exist. If one was removed or its disk is absent, the node
/// would create it anew.
const EXPECTS: &str = "pontoon.expects-volumes";

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Marks {
    /// The generation of each copy on the task's node that is meant for it.
    pub generations: BTreeMap<Place, u64>,
    /// The volumes that the task reads, and that no node had yet.
    pub unplaced: BTreeSet<Place>,
    /// The places that other nodes have as shares.
    pub shares: BTreeSet<Place>,
    /// The volumes of a global task in which a replicated service has data on this node.
    pub borrowed: BTreeSet<Place>,
    /// The slot's volumes for an image's `VOLUME` are on this node.
    pub has_image_volumes: bool,
}

impl Marks {
    /// Returns `None` for a task without data, and for one that a leader of Docker or of 0.6.0 has placed.
    pub fn of(task: &pb::Task) -> Option<Self> {
        serde_json::from_str(task.annotations.as_ref()?.labels.get(DATA_MARKS)?).ok()
    }

    pub(super) fn store(&self, task: &mut pb::Task) {
        let labels = &mut task.annotations.get_or_insert_default().labels;
        let json = serde_json::to_string(self).unwrap_or_default();
        labels.insert(DATA_MARKS.into(), json);
    }
}

fn expectations(task: &pb::Task) -> impl Iterator<Item = (&str, &str)> {
    let words = task
        .annotations
        .as_ref()
        .and_then(|own| own.labels.get(EXPECTS));
    let words = words.into_iter().flat_map(|words| words.split(' '));
    words.filter_map(|word| word.split_once('/'))
}

pub fn expected_volumes(task: &pb::Task) -> Vec<&str> {
    let here = expectations(task).filter(|(node, _)| *node == task.node_id);
    here.map(|(_, name)| name).collect()
}

/// Lets a task create a volume on its node, because the copy that it expected there was given up.
pub(super) fn expect_no_longer(task: &mut pb::Task, place: &Place) {
    let others = expectations(task).filter(|word| *word != (&task.node_id, place.name()));
    let words = Vec::from_iter(others.map(|(node, name)| format!("{node}/{name}")));
    if let Some(label) = task
        .annotations
        .as_mut()
        .and_then(|own| own.labels.get_mut(EXPECTS))
    {
        *label = words.join(" ");
    }
}

/// Marks a new task with the volumes of its predecessor. One without a predecessor may start afresh: its service is new, or was scaled
/// to 0, which is when users empty a database. That does not hold for a volume that another writer is waiting for.
pub(crate) fn expect_volumes(state: &State, service: &pb::Service, task: &mut pb::Task) {
    let user = User::of(task);
    if user.is_job() || !places::writes_data(task) || !service.spec.as_ref().is_some_and(is_tied) {
        return;
    }
    let in_slot = state
        .service_tasks(&service.id)
        .filter(|old| old.slot == task.slot && old.desired_state() != pb::TaskState::Remove);
    let old = in_slot.max_by_key(|old| old.meta.and_then(|meta| time(&meta.created_at?)));
    let mut words = Vec::new();
    for mount in places::local(task) {
        if !mount.is_plain_volume {
            continue;
        }
        let name = mount.place.name();
        for (node, copy) in record::copies(state, &mount.place) {
            let was_there = old.is_some_and(|old| passes_on(old, node, &mount.place));
            if was_there && copy.users.contains(&user)
                || !mount.is_read_only && is_awaited(state, &copy.users, node, name)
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

/// Whether a task has written to a node's copy, or has only waited for it.
fn passes_on(old: &pb::Task, node: &str, place: &Place) -> bool {
    let has_run = (pb::TaskState::Running..=pb::TaskState::Failed).contains(&old.observed());
    let has_written = has_run && old.node_id == node && places::written(old).contains(place);
    has_written || expects(old, node, place.name())
}

/// Whether one of the `users` of a node's copy has yet to start with it.
fn is_awaited(state: &State, users: &BTreeSet<User>, node: &str, volume: &str) -> bool {
    let services = users.iter().filter_map(|user| user.service(state));
    let ids = BTreeSet::from_iter(services.map(|service| &service.id));
    let mut tasks = ids.into_iter().flat_map(|id| state.service_tasks(id));
    tasks.any(|task| {
        let is_waiting = task.should_run() && task.observed() < pb::TaskState::Running;
        is_waiting && expects(task, node, volume) && users.contains(&User::of(task))
    })
}

fn expects(task: &pb::Task, node: &str, volume: &str) -> bool {
    expectations(task).any(|mark| mark == (node, volume))
}
