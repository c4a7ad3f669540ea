//! Tells users where a task's data is, and what they can do.

use std::collections::BTreeSet;

use raft_store::State;
use swarm_wire::pb;
use swarm_wire::pb::port_config::PublishMode;
use swarm_wire::pb::update_config::UpdateOrder;

use super::choice::{Atlas, Home, is_waiting, slots_with_data};
use super::image_volumes;
use super::places::{self, Mounted, Storage};
use super::record::{User, node_name};
use super::spec::{
    LABEL, WRITERS, has_many_writers, is_job, is_tied, label, node_filter, spreads, width,
    with_spec,
};
use super::writers::precedes;
use crate::ext::{NodeExt as _, ServiceExt as _, TaskExt as _};

/// A task's label with the name of the home that its slot has left.
const MOVED_FROM: &str = "pontoon.moved-from";
/// A task's label with the name of a node that has data under the name of the task's new volume.
const OTHER_COPY: &str = "pontoon.other-copy";

/// Marks a task that has just got a node without its data.
pub(super) fn note_other_copy(atlas: &Atlas, task: &mut pb::Task) {
    if let Some((label, node)) = other_copy(atlas, task) {
        let labels = &mut task.annotations.get_or_insert_default().labels;
        labels.insert(label.into(), node_name(atlas.state, node).into());
    }
}

fn other_copy<'a>(atlas: &Atlas<'a>, task: &pb::Task) -> Option<(&'static str, &'a str)> {
    let width = width(atlas.spec(task)?)?;
    let user = User::of(task);
    for mount in places::local(task) {
        let copies = atlas.copies(&mount.place);
        let mut used = copies.iter().filter(|(_, copy)| copy.has_service());
        if used.clone().any(|(node, _)| *node == task.node_id) {
            continue;
        }
        if let Some((node, _)) = used.clone().find(|(_, copy)| copy.users.contains(&user)) {
            return Some((MOVED_FROM, node));
        }
        if let Some((node, _)) = used.find(|(_, copy)| !copy.left.contains(&user))
            && width <= 1
            && !mount.place.is_folder()
        {
            return Some((OTHER_COPY, node));
        }
    }
    let node = image_volumes::node_of(atlas.state, task)?;
    (node != task.node_id).then_some((MOVED_FROM, node))
}

pub fn moved_from(task: &pb::Task) -> Option<&String> {
    task.annotations.as_ref()?.labels.get(MOVED_FROM)
}

/// Says why a task cannot go to its `home`, and names the ways out.
pub(crate) fn waiting_text(atlas: &Atlas, task: &pb::Task, home: &Home, obstacle: &str) -> String {
    let state = atlas.state;
    let (service, slot) = task.named_slot();
    let release = format!("pontoon swarm release {service}.{slot}");
    let mover = format!("pontoon swarm move {service}.{} --to NODE", slot.max(1));
    let id = match home {
        Home::Unplaced => return obstacle.to_owned(),
        Home::Moving(to) => {
            return format!(
                "waits while its volumes move to node {}",
                node_name(state, to)
            );
        }
        Home::Unclear(nodes) => {
            let holders = atlas.holders(task);
            let places = BTreeSet::from_iter(holders.iter().map(|(place, _)| place));
            if places.len() < holders.len() {
                let names = Vec::from_iter(nodes.iter().take(5).map(|id| node_name(state, id)));
                return format!(
                    "waits because several nodes have its volumes ({}); `{release} --to NODE` chooses one",
                    names.join(", ")
                );
            }
            let parts = holders.iter().take(5);
            let parts = parts.map(|(place, id)| format!("{place} on {}", node_name(state, id)));
            return format!(
                "waits because its volumes are on different nodes ({}); `{mover}` brings them together, and \
                 `{release} --to NODE` goes on with that node's part",
                Vec::from_iter(parts).join(", ")
            );
        }
        Home::On(id) => *id,
    };
    let name = node_name(state, id);
    let waits = format!("waits for its volumes on node {name} ({obstacle})");
    let last = format!("`{release}` starts it elsewhere, without them");
    if state.nodes.get(id).is_some_and(|node| !node.is_silent()) {
        return format!("{waits}: let that node take it, or move them with `{mover}`; {last}");
    }
    let mut others = state.nodes.values().filter(|node| !node.is_silent());
    match others.find(|node| node_name(state, &node.id) == name) {
        Some(namesake) => format!(
            "{waits}; if the new node of that name has them, `{release} --to {}` starts it there",
            namesake.id
        ),
        None => format!(
            "{waits}: bring that node back, or restore them on another and run `{release} --to NODE`; {last}"
        ),
    }
}

/// Returns what users have to know about the volumes of a task that has no error.
pub fn remark(state: &State, task: &pb::Task) -> Option<String> {
    state.nodes.get(&task.node_id)?;
    if is_waiting(state, task) {
        let atlas = Atlas::new(state);
        return Some(waiting_text(&atlas, task, &atlas.home(task), "it is down"));
    }
    if task.desired_state() == pb::TaskState::Ready
        && let Some(old) = state.service_tasks(&task.service_id).find(|old| {
            old.slot == task.slot && old.slot_id() == task.slot_id() && precedes(state, old)
        })
    {
        let node = node_name(state, &old.node_id);
        return Some(format!(
            "waits until the previous task on node {node} has closed its data"
        ));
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

/// Lists the mounts that a service with this spec will write on a node.
fn written_on_node(atlas: &Atlas, service: &pb::Service) -> Vec<Mounted> {
    let mut mounts = places::local(&places::task_of(service, 1));
    mounts.retain(|mount| {
        !mount.is_read_only && mount.storage == Storage::Node && !atlas.is_share(&mount.place)
    });
    mounts
}

/// Refuses more replicas that write to one volume than its node could ever run.
pub fn check_replicas(state: &State, spec: &pb::ServiceSpec) -> Result<(), String> {
    let replicas = width(spec).unwrap_or(0);
    if replicas <= 1 || !is_tied(spec) || is_job(spec) || spreads(spec) || state.nodes.len() == 1 {
        return Ok(());
    }
    let service = with_spec(spec);
    let written = written_on_node(&Atlas::new(state), &service);
    let Some(mount) = written
        .iter()
        .find(|own| own.is_common && !own.place.is_by_node())
    else {
        return Ok(());
    };
    // Replicas that have copies on other nodes stay there.
    let placed = slots_with_data(state, &service);
    let home = placed.values().next();
    let elsewhere = placed.values().filter(|node| Some(*node) != home).count();
    let together = replicas.saturating_sub(elsewhere as u64);
    let ports = spec.endpoint.iter().flat_map(|endpoint| &endpoint.ports);
    let mut ports = ports.filter(|port| port.publish_mode() == PublishMode::Host);
    let reserved = spec
        .task_spec()
        .and_then(|task| task.resources.as_ref()?.reservations.as_ref());
    let fits = |node: &pb::Node| {
        let all = node
            .description
            .as_ref()
            .and_then(|own| own.resources.as_ref());
        let holds = |each: i64, all: i64| i128::from(each) * i128::from(together) <= all.into();
        all.zip(reserved).is_none_or(|(all, each)| {
            holds(each.nano_cpus, all.nano_cpus) && holds(each.memory_bytes, all.memory_bytes)
        })
    };
    let mut nodes = state
        .nodes
        .values()
        .filter(|node| home.is_none_or(|home| *home == node.id));
    let reason = if together <= 1 {
        return Ok(());
    } else if let Some(port) = ports.find(|port| port.published_port != 0) {
        format!("each needs the host's port {}", port.published_port)
    } else if home.is_none_or(|home| state.nodes.contains_key(home))
        && !nodes.any(|node| fits(node))
    {
        "their reservations do not fit there".to_owned()
    } else {
        return Ok(());
    };
    Err(format!(
        "the {together} replicas of {} write to {}, so they have to share a node, but {reason}: for a copy each, put \
         {{{{.Task.Slot}}}} into that name, or set --replicas-max-per-node 1",
        spec.name(),
        mount.place
    ))
}

/// Returns the warnings for a service that is created or updated.
pub fn warnings(state: &State, spec: &pb::ServiceSpec) -> Vec<String> {
    let mut warnings = Vec::new();
    let name = spec.name();
    let service = with_spec(spec);
    if is_job(spec) || !places::writes_data(&places::task_of(&service, 1)) {
        return warnings;
    }
    let mut orders = spec
        .update
        .iter()
        .chain(&spec.rollback)
        .map(pb::UpdateConfig::order);
    if orders.any(|order| order == UpdateOrder::StartFirst)
        && !has_many_writers(spec)
        && width(spec) <= Some(1)
    {
        warnings.push(format!(
            "if only {name} writes to its volumes, an update stops its old task first, despite start-first: the label {WRITERS}=many allows two at once"
        ));
    }
    let atlas = Atlas::new(state);
    let written = written_on_node(&atlas, &service);
    if !is_tied(spec) || written.is_empty() {
        return warnings;
    }
    if label(spec.annotations.as_ref()).is_none() {
        let places = Vec::from_iter(written.iter().take(5).map(|mount| mount.place.name()));
        warnings.push(format!(
            "{name} stays on the node that has its data ({}): the label {LABEL}=false lets it fail over without that",
            places.join(", ")
        ));
    }
    let admits = node_filter(spec);
    for mount in written.iter().filter(|mount| !mount.place.is_folder()) {
        for (node, copy) in atlas.copies(&mount.place).iter() {
            let is_joined = copy.users.iter().all(|user| user.service != name)
                && state.nodes.get(node).is_some_and(|node| admits(node));
            if is_joined && let Some(writer) = copy.users.iter().find(|user| user.is_present(state))
            {
                warnings.push(format!(
                    "{name} will write to volume {} together with {}: if it replaces that service, remove that first",
                    mount.place, writer.service
                ));
            }
        }
    }
    warnings
}
