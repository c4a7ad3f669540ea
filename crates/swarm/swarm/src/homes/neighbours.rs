//! Suggests a node for data that is unplaced, so that the tasks which share it need not wait for a move.

use std::collections::{BTreeMap, BTreeSet};

use swarm_wire::pb;

use super::choice::Atlas;
use super::places;
use super::spec::{is_tied, spreads, stack};
use crate::ext::{ServiceExt as _, TaskExt as _};

/// Returns the node of a task that reads the data already, or else one with other data of the task's stack. A service that comes
/// later may need both.
pub(crate) fn neighbour<'a>(atlas: &Atlas<'a>, task: &pb::Task) -> Option<&'a str> {
    if !is_pooled(atlas, task) {
        return None;
    }
    let state = atlas.state;
    let own_stack = stack(atlas.spec(task)?);
    let written = places::written(task);
    let mut has_twin = BTreeMap::<&str, bool>::new();
    for service in state.services.values() {
        if places::all_mounts(service.task_spec()).is_empty() {
            continue;
        }
        let is_in_stack = own_stack.is_some() && service.spec.as_ref().and_then(stack) == own_stack;
        for other in state.service_tasks(&service.id) {
            if !other.should_run()
                || other.ended()
                || other.node_id.is_empty()
                || !is_pooled(atlas, other)
            {
                continue;
            }
            if places::local(other)
                .iter()
                .any(|mount| mount.is_plain_volume && written.contains(&mount.place))
            {
                return Some(&other.node_id);
            }
            if is_in_stack {
                *has_twin.entry(&other.node_id).or_default() |= role(other) == role(task);
            }
        }
    }
    has_twin.retain(|_, has_twin| !*has_twin);
    has_twin.into_keys().next()
}

/// Whether all of the service's replicas use the same data on one node.
fn is_pooled(atlas: &Atlas, task: &pb::Task) -> bool {
    if !places::has_data(task)
        || !atlas
            .spec(task)
            .is_some_and(|spec| is_tied(spec) && !spreads(spec))
    {
        return false;
    }
    let mounts = places::local(task);
    mounts.iter().all(|mount| mount.is_common)
        && (mounts.iter().any(|mount| mount.is_plain_volume) || atlas.writes_on_node(task))
}

/// Services with the same image and the same mount points may be the members of a cluster, which must not fail together.
fn role(task: &pb::Task) -> Option<(&str, BTreeSet<&str>)> {
    let container = places::container(task.spec.as_ref())?;
    let targets = container.mounts.iter().map(|mount| mount.target.as_str());
    Some((&container.image, targets.collect()))
}
