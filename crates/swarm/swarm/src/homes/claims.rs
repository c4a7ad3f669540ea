//! The leader's changes to the records as tasks are assigned, start and end.

use std::collections::BTreeMap;

use raft_store::{Error, State};
use swarm_wire::pb;
use swarm_wire::pb::data_report::Kind as Reported;

use super::choice::Atlas;
use super::image_volumes::{self, IMAGE_VOLUMES, slot_key};
use super::marks::{Marks, expect_no_longer};
use super::messages::note_other_copy;
use super::moving::Move;
use super::places::{self, Mounted, Place, Storage};
use super::record::{self, DataCopy, Kind, User};
use super::release::end_release;
use super::spec::{has_opted_out, is_tied, label, width};
use crate::ext::{NodeExt as _, TaskExt as _};
use crate::pass::{Pass, time};

/// Records the node that a task has just got, and marks the task. Both are stored before the node hears of it.
pub(crate) fn place(pass: &mut Pass, task: &mut pb::Task) -> Result<(), Error> {
    if !places::has_data(task) && image_volumes::node_of(pass.state(), task).is_none() {
        return Ok(());
    }
    let state = pass.state().clone();
    let atlas = Atlas::new(&state);
    note_other_copy(&atlas, task);
    if atlas.spec(task).and_then(width).is_some() {
        for mount in unclaimed(&atlas, task) {
            let kind = record::copy(&state, &task.node_id, &mount.place).map(|copy| copy.kind);
            record::claim(pass, &User::of(task), &mount.place, &task.node_id)?;
            if kind.is_none_or(|kind| kind == Kind::New) {
                expect_no_longer(task, &mount.place);
            }
            if kind.is_none() {
                record::change(pass, &task.node_id, &mount.place, |copy| {
                    copy.kind = Kind::New
                })?;
            }
        }
    }
    marks(&atlas, pass.state(), task).store(task);
    Ok(())
}

/// Lists the mounts that the task writes on its node, without a claim there.
fn unclaimed(atlas: &Atlas, task: &pb::Task) -> Vec<Mounted> {
    let user = User::of(task);
    let mut mounts = places::local(task);
    mounts.retain(|mount| {
        let copies = atlas.copies(&mount.place);
        let here = copies.iter().find(|(node, _)| *node == task.node_id);
        let is_local = match here.map(|(_, copy)| copy.kind) {
            Some(Kind::Local) => true,
            Some(Kind::Share) => false,
            _ => !atlas.is_share(&mount.place),
        };
        !mount.is_read_only && is_local && here.is_none_or(|(_, copy)| !copy.users.contains(&user))
    });
    mounts
}

/// Whether a replica has written to the copy, and will come back to it.
fn has_live_data(state: &State, place: &Place, copy: &DataCopy) -> bool {
    let comes_back = |user: &User| {
        let spec = user.service(state).and_then(|own| own.spec.as_ref());
        user.writes(state, place) && spec.is_some_and(is_tied)
    };
    copy.kind == Kind::Local && copy.users.iter().any(comes_back)
}

/// `claimed` is the state with the task's claims.
fn marks(atlas: &Atlas, claimed: &State, task: &pb::Task) -> Marks {
    let mut marks = Marks::default();
    let is_global = atlas.spec(task).and_then(width).is_none();
    for mount in places::local(task) {
        let copy = record::copy(claimed, &task.node_id, &mount.place);
        if is_global {
            if mount.is_plain_volume
                && copy.is_some_and(|copy| has_live_data(claimed, &mount.place, &copy))
            {
                marks.borrowed.insert(mount.place);
            }
        } else if let Some(copy) =
            copy.filter(|copy| !copy.users.is_empty() || copy.kind == Kind::Found)
        {
            marks.generations.insert(mount.place, copy.generation);
        } else if mount.storage == Storage::Node && atlas.is_share(&mount.place) {
            marks.shares.insert(mount.place);
        } else if mount.is_read_only && atlas.copies(&mount.place).is_empty() {
            marks.unplaced.insert(mount.place);
        }
    }
    let is_here = match image_volumes::node_of(claimed, task) {
        Some(node) => node == task.node_id,
        // Restored managers may know only the named data beside them.
        None => returns_to_its_data(atlas, task),
    };
    marks.has_image_volumes = is_here && !has_opted_out(task);
    marks
}

fn returns_to_its_data(atlas: &Atlas, task: &pb::Task) -> bool {
    let user = User::of(task);
    let has_written = |place: &Place| {
        let copy = record::copy(atlas.state, &task.node_id, place);
        copy.is_some_and(|copy| copy.users.contains(&user))
    };
    !user.is_job() && places::written(task).iter().any(has_written)
}

/// A rejected task has had no container that ran, nor has one that was shut down without a container.
fn has_started(task: &pb::Task) -> bool {
    let has_container = task
        .status
        .as_ref()
        .is_some_and(|own| own.runtime_status.is_some());
    match task.observed() {
        pb::TaskState::Rejected | pb::TaskState::Shutdown => has_container,
        state => state >= pb::TaskState::Starting,
    }
}

/// Brings the records up to date with a service's tasks, also with those that another leader has placed.
pub(crate) fn remember(pass: &mut Pass, service: &pb::Service) -> Result<(), Error> {
    let state = pass.state().clone();
    let mut tasks = tasks_with_data(&state, &service.id);
    if tasks.is_empty() || service.spec.as_ref().and_then(width).is_none() {
        return Ok(());
    }
    let atlas = Atlas::new(&state);

    tasks.retain(|task| task.should_run());
    tasks.sort_by_key(|task| task.meta.and_then(|meta| time(&meta.created_at?)));
    // Only a slot's newest task counts: the slot may have been released from the node of an older one.
    let newest = BTreeMap::from_iter(tasks.into_iter().map(|task| (User::of(task), task)));
    for (user, task) in newest {
        let node = state.nodes.get(&task.node_id);
        if !has_started(task) || node.is_none_or(|node| node.evicts_tasks() || node.is_silent()) {
            continue;
        }
        if user.is_job() && !is_waiting_for_run(&state, service) {
            end_release(pass, task)?;
        }
        let before = Marks::of(task);
        if task.ended() && before.is_some() {
            continue;
        }
        let mut has_claimed = false;
        for mount in unclaimed(&atlas, task) {
            // Its claim was taken away, so it is about to be replaced.
            let marked = before.as_ref().map(|marks| &marks.generations);
            if marked.is_none_or(|marked| !marked.contains_key(&mount.place)) {
                record::claim(pass, &user, &mount.place, &task.node_id)?;
                has_claimed = true;
            }
        }
        if before.is_some() && !has_claimed {
            continue;
        }
        // What it reads may only be unrecorded, which is no reason to restart it.
        let marks = Marks {
            unplaced: before.map_or_default(|marks| marks.unplaced),
            ..marks(&atlas, pass.state(), task)
        };
        if !marks.generations.is_empty() {
            pass.change_task(&task.id, |task| marks.store(task))?;
        }
    }
    Ok(())
}

fn tasks_with_data<'a>(state: &'a State, service: &str) -> Vec<&'a pb::Task> {
    let tasks = state.service_tasks(service).map(AsRef::as_ref);
    tasks
        .filter(|task| !task.node_id.is_empty() && places::has_data(task))
        .collect()
}

fn is_waiting_for_run(state: &State, job: &pb::Service) -> bool {
    let mut tasks = state.service_tasks(&job.id);
    tasks.any(|task| task.should_run() && task.node_id.is_empty())
}

/// A new copy counts once a task has started on it. If all were rejected, the next one may try another node.
pub(crate) fn settle_new_copies(pass: &mut Pass, service: &str) -> Result<(), Error> {
    let state = pass.state().clone();
    let atlas = Atlas::new(&state);
    let mut new = BTreeMap::<(&str, Place), bool>::new();
    for task in tasks_with_data(&state, service) {
        for place in places::written(task) {
            let copies = atlas.copies(&place);
            if copies
                .iter()
                .any(|(node, copy)| *node == task.node_id && copy.kind == Kind::New)
            {
                *new.entry((&task.node_id, place)).or_default() |=
                    has_started(task) && task.observed() != pb::TaskState::Starting;
            }
        }
    }
    for ((node, place), is_used) in new {
        if is_used {
            record::change(pass, node, &place, |copy| copy.kind = Kind::Assumed)?;
        } else if writers(atlas.state, node, &place).all(|task| task.has_stopped()) {
            record::forget(pass, node, &place)?;
        }
    }
    Ok(())
}

fn writers<'a>(
    state: &'a State,
    node: &'a str,
    place: &'a Place,
) -> impl Iterator<Item = &'a pb::Task> {
    let tasks = state.node_tasks(node).map(AsRef::as_ref);
    tasks.filter(|task| places::written(task).contains(place))
}

/// Stores what a node says about the data of a task that had not ended before this report.
pub(crate) fn note_reports(
    pass: &mut Pass,
    task: &pb::Task,
    reports: &[pb::DataReport],
) -> Result<(), Error> {
    let state = pass.state().clone();
    let written = places::written(task);
    let spec = Atlas::new(&state).spec(task);
    let is_global = spec.is_some_and(|spec| width(spec).is_none());
    for report in reports {
        let place = Place::new(&report.place);
        if report.place == IMAGE_VOLUMES {
            note_image_volumes(pass, task, report.kind())?;
        } else if written.contains(&place) && !is_global {
            match report.kind() {
                Reported::Local => note_local(pass, task, &place)?,
                Reported::Share => note_share(pass, task, &place)?,
                Reported::Empty => note_empty(pass, task, &place)?,
                Reported::Unused if is_new(pass.state(), task, &place) => {
                    note_empty(pass, task, &place)?
                }
                Reported::Unused | Reported::Unknown => {}
            }
        }
    }
    Ok(())
}

fn is_new(state: &State, task: &pb::Task, place: &Place) -> bool {
    record::copy(state, &task.node_id, place).is_some_and(|copy| copy.kind == Kind::New)
}

fn note_image_volumes(pass: &mut Pass, task: &pb::Task, kind: Reported) -> Result<(), Error> {
    let is_here = image_volumes::node_of(pass.state(), task) == Some(&task.node_id);
    let node = match kind {
        Reported::Local if task.should_run() && task.observed() >= pb::TaskState::Running => {
            Some(task.node_id.as_str())
        }
        Reported::Empty if is_here => None,
        _ => return Ok(()),
    };
    image_volumes::set(pass, &task.service_id, &slot_key(task), node)
}

fn note_local(pass: &mut Pass, task: &pb::Task, place: &Place) -> Result<(), Error> {
    let copy = record::copy(pass.state(), &task.node_id, place);
    // The report of a task that was cut off says nothing about where its slot is now.
    if !task.should_run() || copy.is_some_and(|copy| copy.is_abandoned()) {
        return Ok(());
    }
    record::change(pass, &task.node_id, place, |copy| copy.kind = Kind::Local)
}

fn note_share(pass: &mut Pass, task: &pb::Task, place: &Place) -> Result<(), Error> {
    let state = pass.state().clone();

    for (node, copy) in record::copies(&state, place) {
        // Some nodes never report, or do so later.
        if matches!(copy.kind, Kind::Assumed | Kind::New) && node != task.node_id {
            record::forget(pass, node, place)?;
        }
    }
    record::change(pass, &task.node_id, place, |copy| {
        copy.kind = Kind::Share;
        copy.users.clear();
        copy.left.clear();
    })
}

fn note_empty(pass: &mut Pass, task: &pb::Task, place: &Place) -> Result<(), Error> {
    let state = pass.state().clone();
    // The times come from one node's clock. Its reports may arrive in another order.
    let reported_at = |task: &pb::Task| time(&task.status.as_ref()?.timestamp?);
    let is_last = writers(&state, &task.node_id, place)
        .all(|other| other.has_stopped() && reported_at(other) <= reported_at(task));
    let is_wanted = label(task.service_annotations.as_ref()) == Some(true);
    // A replica with a copy of its own may not fit beside the others.
    let service = User::of(task).service;
    let is_spread = record::copies(&state, place).iter().any(|(node, copy)| {
        *node != task.node_id && copy.users.iter().any(|user| user.service == service)
    });
    let is_moving = Move::of(&state).is_some_and(|own| own.takes(&task.node_id, place));
    if !is_last || is_moving || (is_wanted || is_spread) && !is_new(&state, task, place) {
        return Ok(());
    }
    record::forget(pass, &task.node_id, place)
}
