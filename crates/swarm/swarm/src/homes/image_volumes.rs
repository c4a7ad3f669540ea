//! The record `image-volumes/SERVICE-ID`: for each slot, the node that keeps its volumes for an image's `VOLUME`. Only that node
//! knows their names.

use raft_store::{Error, State};
use swarm_wire::pb;

use super::places::task_of;
use super::record::User;
use crate::pass::Pass;
use crate::records;

/// The place under which a node reports these volumes. No volume can have this name.
pub const IMAGE_VOLUMES: &str = "";
pub(super) const PREFIX: &str = "image-volumes/";
/// The record has to fit into one entry of the Raft log, also in Consul.
const MAX_SLOTS: usize = 5000;

/// Returns the number of a replica, or the node of a global service's task.
pub fn slot_key(task: &pb::Task) -> String {
    match task.slot {
        0 => task.node_id.clone(),
        slot => slot.to_string(),
    }
}

pub(super) fn node_of<'a>(state: &'a State, task: &pb::Task) -> Option<&'a str> {
    node_of_slot(state, &task.service_id, &slot_key(task))
}

pub fn node_of_slot<'a>(state: &'a State, service: &str, slot: &str) -> Option<&'a str> {
    Some(records::read(state, &format!("{PREFIX}{service}"))?.get(slot)?)
}

/// Lists the service's id, the slot and the node of all of them.
pub(super) fn all(state: &State) -> impl Iterator<Item = (&str, &str, &str)> {
    records::with_prefix(state, PREFIX).flat_map(|(service, slots)| {
        let slots = slots.iter();
        slots.map(move |(slot, node)| (service, slot.as_str(), node.as_str()))
    })
}

pub(super) fn set(
    pass: &mut Pass,
    service: &str,
    slot: &str,
    node: Option<&str>,
) -> Result<(), Error> {
    let name = format!("{PREFIX}{service}");
    let stored = records::read(pass.state(), &name);
    let present = stored.and_then(|slots| slots.get(slot));
    if present.map(String::as_str) == node || !pass.state().services.contains_key(service) {
        return Ok(());
    }
    let mut slots = stored.cloned().unwrap_or_default();
    slots.remove(slot);
    if let Some(node) = node
        && slots.len() < MAX_SLOTS
    {
        slots.insert(slot.to_owned(), node.to_owned());
    }
    records::write(pass, &name, slots)
}

/// Lets a slot go on with the volumes that it has on `node`, because its named data is there now.
pub(super) fn follow(pass: &mut Pass, user: &User, node: &str) -> Result<(), Error> {
    let state = pass.state().clone();
    match user.service(&state) {
        Some(service) if node_of(&state, &task_of(service, user.slot)).is_some() => {
            set(pass, &service.id, &user.slot.to_string(), Some(node))
        }
        _ => Ok(()),
    }
}
