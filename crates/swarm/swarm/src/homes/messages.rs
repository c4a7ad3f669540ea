//! Tells users where a task's data is, and what they can do.

use raft_store::State;
use swarm_wire::pb;
use swarm_wire::pb::update_config::UpdateOrder;

use super::choice::{Home, home, is_waiting, node_filter, present_tie};
use super::places;
use super::record::{self, node_name};
use super::spec::{is_job, label, width};
use super::tie::{Tie, tie};
use crate::ext::{NodeExt as _, ServiceExt as _, TaskExt as _};

/// A task's label with the name of the home that its slot has left.
const MOVED_FROM: &str = "pontoon.moved-from";
/// A task's label with the name of a node that has data under the name of the task's new volume.
const OTHER_COPY: &str = "pontoon.other-copy";

/// Marks a task that has just got a node without its data.
pub(crate) fn note_move(state: &State, task: &mut pb::Task) {
    let home = home(state, task).filter(|home| home.is_own);
    let mark = match home.and_then(|home| home.node()) {
        Some(node) if node != task.node_id => Some((MOVED_FROM, node)),
        _ => other_copy(state, task).map(|node| (OTHER_COPY, node)),
    };
    if let Some((label, node)) = mark {
        let labels = &mut task.annotations.get_or_insert_default().labels;
        labels.insert(label.into(), node_name(state, node).into());
    }
}

fn other_copy<'a>(state: &'a State, task: &pb::Task) -> Option<&'a str> {
    let spec = state.services.get(&task.service_id)?.spec.as_ref()?;
    tie(state, spec).filter(|_| width(spec) <= Some(1))?;
    let user = places::user(task);
    let volumes = places::mounted(task)
        .into_iter()
        .filter(|mount| !mount.is_folder());
    let is_new = |mount: &places::Mounted| {
        let own = record::copy(state, &task.node_id, &mount.place);
        own.is_none_or(|copy| user.is_job() && !copy.has_service())
    };
    let mut copies = volumes
        .filter(is_new)
        .flat_map(|mount| record::copies(state, &mount.place));
    let (node, _) = copies.find(|(node, copy)| {
        *node != task.node_id
            && !copy.is_abandoned()
            && !copy.left.contains(&user)
            && (copy.has_service() || !user.is_job())
    })?;
    Some(node)
}

pub fn moved_from(task: &pb::Task) -> Option<&String> {
    task.annotations.as_ref()?.labels.get(MOVED_FROM)
}

pub(crate) fn waiting_text(state: &State, task: &pb::Task, home: &Home, obstacle: &str) -> String {
    let release = format!(
        "pontoon swarm release {}.{}",
        task.named_slot().0,
        task.slot
    );
    let Some(id) = home.node() else {
        let names = Vec::from_iter(home.nodes.iter().take(5).map(|id| node_name(state, id)));
        return format!(
            "waits because several nodes have its volumes ({}); `{release} --to NODE` chooses one",
            names.join(", ")
        );
    };
    let name = node_name(state, id);
    let waits = format!("waits for its volumes on node {name} ({obstacle})");
    let is_gone = state.nodes.get(id).is_none_or(|node| node.is_silent());
    let mut others = state
        .nodes
        .values()
        .filter(|node| is_gone && node.id != id && !node.is_silent());
    match others.find(|node| node_name(state, &node.id) == name) {
        Some(namesake) => format!(
            "{waits}; if the new node of that name has them, `{release} --to {}` starts it there",
            namesake.id
        ),
        None => format!(
            "{waits}: let that node take it, or restore them on another and run `{release} --to NODE`; \
             `{release}` starts it elsewhere, without them"
        ),
    }
}

/// Returns what users have to know about the volumes of a task that has no error.
pub fn remark(state: &State, task: &pb::Task) -> Option<String> {
    state.nodes.get(&task.node_id)?;
    if is_waiting(state, task) {
        return Some(waiting_text(state, task, &home(state, task)?, "it is down"));
    }
    if let Some(node) = moved_from(task) {
        return Some(format!(
            "moved without its volumes, which are on node {node}"
        ));
    }
    let node = task.annotations.as_ref()?.labels.get(OTHER_COPY)?;
    Some(format!(
        "does not have the data of the volume of the same name on node {node}"
    ))
}

/// Returns the warnings for a service that is created or updated.
pub fn warnings(state: &State, spec: &pb::ServiceSpec) -> Vec<String> {
    let mut warnings = Vec::new();
    let name = spec.name();
    let task = spec.task_spec();
    if label(spec.annotations.as_ref()) == Some(true)
        && (places::all_mounts(task).is_empty() || places::has_anonymous_volume(task))
    {
        warnings.push(format!(
            "{name} keeps only named volumes and bind mounts: each task gets new anonymous volumes, also for its image's VOLUME"
        ));
    }
    if tie(state, spec) != Some(Tie::Stays)
        || is_job(spec)
        || !places::writes_data(spec.task_spec())
    {
        return warnings;
    }
    if spec
        .update
        .iter()
        .chain(&spec.rollback)
        .any(|config| config.order() == UpdateOrder::StartFirst)
    {
        warnings.push(format!(
            "{name} stays with its volumes, so an update stops its old task first, despite start-first"
        ));
    }
    let admits = node_filter(spec);
    let service = pb::Service {
        spec: Some(spec.clone()),
        ..Default::default()
    };
    for place in places::written(&places::task_of(&service, 1)) {
        let Some(volume) = place.strip_prefix(record::VOLUME) else {
            continue;
        };
        for (node, copy) in record::copies(state, &place) {
            let is_joined = copy.users.iter().all(|user| user.service != name)
                && state.nodes.get(node).is_some_and(|node| admits(node));
            let writer = copy
                .users
                .iter()
                .find(|user| present_tie(state, user) == Some(Tie::Stays));
            warnings.extend(writer.filter(|_| is_joined).map(|writer| {
                format!("{name} will write to volume {volume} together with {}: if it replaces that service, remove that first", writer.service)
            }));
        }
    }
    let is_shared = |volume: &&str| !volume.contains(".Task.Slot");
    let volume = places::volume_names(spec.task_spec())
        .into_iter()
        .find(is_shared);
    if let Some(volume) = volume
        && width(spec) > Some(1)
        && label(spec.annotations.as_ref()).is_some()
    {
        warnings.push(format!(
            "each node has its own volume {volume}: replicas of {name} on different nodes have different data, and those on one node share it"
        ));
    }
    warnings
}
