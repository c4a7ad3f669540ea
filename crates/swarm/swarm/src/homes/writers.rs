//! Keeps a single writer from running twice.

use raft_store::State;
use swarm_wire::pb;

use super::choice::{Atlas, Home};
use super::image_volumes;
use super::places::{self, Mounted, Storage};
use super::record::User;
use super::spec::{has_many_writers, is_job, is_tied, width};
use crate::ext::{NodeExt as _, ServiceExt as _, TaskExt as _};

/// Whether the task writes data that no other task writes meanwhile.
pub(crate) fn is_single_writer(state: &State, task: &pb::Task) -> bool {
    let atlas = Atlas::new(state);
    let Some(spec) = atlas.spec(task).filter(|spec| !has_many_writers(spec)) else {
        return false;
    };
    let keeps_image_volumes = is_tied(spec) || width(spec).is_none();
    let mut written = places::mounted(task)
        .into_iter()
        .filter(|mount| !mount.is_read_only);
    keeps_image_volumes && image_volumes::node_of(state, task).is_some()
        || written.any(|mount| is_alone(&atlas, spec, task, &mount))
}

fn is_alone(atlas: &Atlas, spec: &pb::ServiceSpec, task: &pb::Task, mount: &Mounted) -> bool {
    let state = atlas.state;
    let user = User::of(task);
    let copies = atlas.copies(&mount.place);
    if let Some((_, own)) = copies.iter().find(|(_, copy)| copy.users.contains(&user)) {
        let mut others = own.users.iter().filter(|other| **other != user);
        return !others.any(|other| other.writes(state, &mount.place) && runs(state, other));
    }
    if !mount.is_common {
        return true;
    }
    let Some(width) = width(spec) else {
        return mount.storage == Storage::Node;
    };
    let source = &places::all_mounts(task.spec.as_ref())[mount.index].source;
    let writes_too = |other: &pb::ServiceSpec| {
        let mut mounts = places::all_mounts(other.task_spec()).iter();
        other.name() != spec.name()
            && !is_job(other)
            && mounts.any(|mount| !mount.readonly && mount.source == *source)
    };
    let mut specs = state
        .services
        .values()
        .filter_map(|other| other.spec.as_ref());
    width <= 1 && !specs.any(writes_too)
}

fn runs(state: &State, user: &User) -> bool {
    let spec = user
        .service(state)
        .and_then(|service| service.spec.as_ref());
    spec.and_then(width) != Some(0)
}

/// Whether a task that has to stop may still run, on a node that is not down.
fn is_closing(state: &State, task: &pb::Task) -> bool {
    let node = state.nodes.get(&task.node_id);
    !task.should_run()
        && !task.has_stopped()
        && node.is_some_and(|node| node.state() != pb::node_status::State::Down)
}

/// Whether the successor of this task has to wait for it, however long that takes.
pub(crate) fn precedes(state: &State, old: &pb::Task) -> bool {
    is_closing(state, old) && is_single_writer(state, old)
}

/// Whether the task still writes although its slot or its service is gone.
pub(crate) fn is_being_removed(state: &State, task: &pb::Task) -> bool {
    task.desired_state() == pb::TaskState::Remove
        && is_closing(state, task)
        && places::writes_data(task)
}

/// Finds the task among the `removed` ones that still has the data of a new task open.
pub(crate) fn open_in<'a>(
    atlas: &Atlas,
    removed: &[&'a pb::Task],
    task: &pb::Task,
    home: &Home,
) -> Option<&'a pb::Task> {
    if removed.is_empty() || atlas.spec(task).is_none_or(has_many_writers) {
        return None;
    }
    let own = places::mounted(task);
    removed.iter().copied().find(|old| {
        let is_sibling = old.service_id == task.service_id && old.slot != task.slot;
        let is_elsewhere = matches!(home, Home::On(node) if *node != old.node_id);
        let mut written = places::mounted(old)
            .into_iter()
            .filter(|mount| !mount.is_read_only);
        !is_sibling
            && !is_elsewhere
            && written.any(|theirs| own.iter().any(|mount| mount.place == theirs.place))
    })
}
