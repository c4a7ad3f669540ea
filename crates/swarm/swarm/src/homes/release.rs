//! `pontoon swarm release`: a task stops waiting for its data.

use raft_store::{Error, State};
use swarm_wire::pb;

use super::choice::{Atlas, is_waiting};
use super::image_volumes::{self, slot_key};
use super::places::{self, Place};
use super::record::{self, Change, User, node_name};
use crate::ext::{NodeExt as _, TaskExt as _};
use crate::pass::Pass;

/// Lets the waiting tasks of a service, or of one slot, start on the node `to`, or else anywhere.
/// Returns the changes in the order in which to write them, and `None` if no task waits.
pub fn release(
    state: &State,
    service: &pb::Service,
    slot: Option<&str>,
    to: Option<&str>,
) -> Result<Option<Vec<Change>>, Error> {
    let mut tasks = Vec::from_iter(state.service_tasks(&service.id));
    tasks.retain(|task| {
        slot.is_none_or(|slot| slot == task.slot.to_string()) && is_waiting(state, task)
    });
    if tasks.is_empty() {
        return Ok(None);
    }
    let atlas = Atlas::new(state);
    let changes = record::draft(state, to.as_slice(), |pass| {
        let mut tasks = tasks.iter();
        tasks.try_for_each(|task| release_task(pass, &atlas, task, to))
    })?;
    Ok(Some(changes))
}

/// Refuses a release to any node if each that could take the task has an outdated copy, which the task would take for its data.
pub fn check_release(state: &State, service: &pb::Service) -> Result<(), String> {
    let atlas = Atlas::new(state);
    let task = places::task_of(service, 1);
    if let Some(node) = atlas.unheard_node(&task) {
        return Err(format!(
            "node {} has not said whether it has the data: start or remove that node, or name one with --to",
            node_name(state, node)
        ));
    }
    let holders = atlas.holders(&task);
    let outdated = atlas.outdated_nodes(&task);
    let mut others = state.nodes.values().filter(|node| {
        !node.evicts_tasks() && holders.iter().all(|(_, holder)| *holder != node.id)
    });
    if outdated.is_empty() || others.any(|node| !outdated.contains(&*node.id)) {
        return Ok(());
    }
    let names = Vec::from_iter(outdated.iter().take(5).map(|id| node_name(state, id)));
    Err(format!(
        "each other node has an older copy of the data ({}): name one with --to to go on with its copy, or to start empty if you \
         have removed that",
        names.join(", ")
    ))
}

fn release_task(
    pass: &mut Pass,
    atlas: &Atlas,
    task: &pb::Task,
    to: Option<&str>,
) -> Result<(), Error> {
    let user = User::of(task);
    let written = places::written(task);
    for (place, node) in atlas.holders(task) {
        let is_writer = written.contains(&place) && !user.is_job();
        // One name is one volume, so its other writers come along, unless they go on where they are.
        let mut leavers = vec![user.clone()];
        if is_writer && !is_open(atlas.state, node, &place) {
            let copy = record::copy(atlas.state, node, &place).unwrap_or_default();
            leavers.extend(copy.users);
        }
        for leaver in &leavers {
            if Some(node) != to && is_writer {
                record::leave(pass, leaver, &place, node)?;
            } else if Some(node) != to {
                record::change(pass, node, &place, |copy| {
                    copy.users.remove(&user);
                    copy.left.insert(user.clone());
                })?;
            }
            if let Some(to) = to
                && written.contains(&place)
            {
                record::claim(pass, leaver, &place, to)?;
            }
        }
        // A reader claims nothing, but has to find a copy there.
        if let Some(to) = to {
            let generation = record::next_generation(pass, &place);
            record::change(pass, to, &place, |copy| {
                copy.left.remove(&user);
                copy.generation = generation;
            })?;
        }
    }
    if let Some(to) = to
        && atlas.holders(task).is_empty()
    {
        let mut places = written.iter();
        places.try_for_each(|place| record::claim(pass, &user, place, to))?;
    }
    match to {
        Some(to) => image_volumes::follow(pass, &user, to),
        None => image_volumes::set(pass, &task.service_id, &slot_key(task), None),
    }
}

fn is_open(state: &State, node: &str, place: &Place) -> bool {
    state
        .nodes
        .get(node)
        .is_some_and(|node| !node.evicts_tasks())
        && state
            .node_tasks(node)
            .any(|task| task.should_run() && !task.ended() && places::written(task).contains(place))
}

/// A job is released for one run. Once that has started, the next one needs the data again.
pub(super) fn end_release(pass: &mut Pass, job: &pb::Task) -> Result<(), Error> {
    let state = pass.state().clone();
    let user = User::of(job);
    let mut concerned = Vec::new();
    for mount in places::local(job) {
        concerned.extend(record::places_in(&state, &mount.place));
        concerned.extend(std::iter::successors(Some(mount.place), Place::parent));
    }
    for place in concerned {
        for (node, copy) in record::copies(&state, &place) {
            if copy.left.contains(&user) && copy.has_service() {
                record::change(pass, node, &place, |copy| {
                    copy.left.remove(&user);
                })?;
            }
        }
    }
    Ok(())
}
