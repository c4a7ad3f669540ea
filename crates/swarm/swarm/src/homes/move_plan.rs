//! Works out what has to move with a slot: its data, all that share it, their other data, and so on.

use std::collections::{BTreeMap, BTreeSet};

use raft_store::State;
use swarm_wire::pb;

use super::choice::Atlas;
use super::image_volumes::{self, slot_key};
use super::listing::slots;
use super::moving::{Move, Phase};
use super::places::{self, Place};
use super::record::{self, User, node_name};
use super::spec::{LABEL, is_tied, width};
use crate::ext::ServiceExt as _;
use crate::images::Pin;

pub struct Plan {
    pub record: Move,
    /// A task for each slot that moves, as its service would create it.
    pub tasks: Vec<pb::Task>,
    /// The places of which the new node has a copy that a slot may return to, with that slot.
    pub idle_copies: BTreeMap<Place, String>,
    /// The places of which the new node has an old copy.
    pub old_copies: BTreeSet<Place>,
}

/// An error says why the move is refused.
pub fn plan(
    state: &State,
    service: &pb::Service,
    slot: Option<&str>,
    to: &str,
) -> Result<Plan, String> {
    let name = service.name();
    let spec = service.spec.clone().unwrap_or_default();
    if width(&spec).is_none() {
        return Err(format!(
            "{name} is a global service: each node has its own data"
        ));
    }
    let mut open = slots(state, service);
    open.retain(|task| slot.is_none_or(|slot| slot == task.slot.to_string()));
    if open.is_empty() {
        return Err(format!("{name} has no slot {}", slot.unwrap_or_default()));
    }
    let atlas = Atlas::new(state);
    let has_data = |task: &pb::Task| {
        !atlas.holders(task).is_empty() || image_volumes::node_of(state, task).is_some()
    };
    if !open.iter().any(has_data) {
        return Err(format!(
            "{name} has no data on any node: to move its tasks, drain their node or change its constraints"
        ));
    }
    let mut others = Vec::new();
    for other in state.services.values() {
        let is_replicated = other.spec.as_ref().and_then(width).is_some();
        if is_replicated && places::has_data(&places::task_of(other, 1)) {
            others.extend(slots(state, other));
        }
    }
    others.retain(|other| !open.contains(other));
    let mut plan = Plan {
        record: Move {
            id: crate::id::new_id(),
            to: to.to_owned(),
            phase: Phase::Asked,
            beats: 0,
            copies: BTreeMap::new(),
            image_volumes: BTreeSet::new(),
            images: BTreeSet::new(),
        },
        tasks: Vec::new(),
        idle_copies: BTreeMap::new(),
        old_copies: BTreeSet::new(),
    };
    let holders = |task: &pb::Task| {
        let mut holders = atlas.holders(task);
        // A backup of the folder above several services does not make them move together.
        if task.service_id != service.id {
            let mounts = places::local(task);
            holders.retain(|(place, _)| mounts.iter().any(|own| own.place.is_within(place)));
        }
        holders
    };
    while !open.is_empty() {
        for task in open {
            let holders = holders(&task);
            plan.add(&atlas, task, &holders)?;
        }
        let shares_data = |task: &mut pb::Task| {
            let is_concerned = places::writes_data(task) || atlas.spec(task).is_some_and(is_tied);
            let mut holders = holders(task).into_iter();
            is_concerned && holders.any(|(place, node)| plan.record.takes(node, &place))
        };
        open = others.extract_if(.., shares_data).collect();
    }
    Ok(plan)
}

impl Plan {
    fn add(
        &mut self,
        atlas: &Atlas,
        task: pb::Task,
        holders: &BTreeSet<(Place, &str)>,
    ) -> Result<(), String> {
        let state = atlas.state;
        let user = User::of(&task);
        let service = &user.service;
        if !atlas.spec(&task).is_some_and(is_tied) {
            return Err(format!(
                "{service} would not follow the data, because it has the label {LABEL}=false: remove that first"
            ));
        }
        let to = self.record.to.clone();
        for (place, node) in holders.iter().filter(|(_, node)| *node != to) {
            if holders.iter().filter(|(other, _)| other == place).count() > 1 {
                return Err(format!(
                    "several nodes have {place}: choose one with `pontoon swarm release {service} --to NODE`"
                ));
            }
            if place.is_by_node() {
                return Err(format!(
                    "the name of {place} depends on the node, so it cannot move"
                ));
            }
            if let Some(from) = self.record.copies.insert(place.clone(), (*node).to_owned())
                && from != *node
            {
                return Err(format!(
                    "nodes {} and {} each have their own {place}, and one node can hold only one: name a slot, such as {service}.1",
                    node_name(state, &from),
                    node_name(state, node)
                ));
            }
            let Some(there) = record::copy(state, &to, place) else {
                continue;
            };
            if let Some(owner) = there.users.iter().find(|user| user.is_present(state)) {
                return Err(format!(
                    "{owner} has its own {place} on node {}",
                    node_name(state, &to)
                ));
            }
            let idle = there
                .users
                .iter()
                .find(|user| user.service(state).is_some());
            self.idle_copies
                .extend(idle.map(|user| (place.clone(), user.to_string())));
            self.old_copies.insert(place.clone());
        }
        if let Some(node) = image_volumes::node_of(state, &task)
            && node != to
        {
            let slot = (task.service_id.clone(), slot_key(&task), node.to_owned());
            self.record.image_volumes.insert(slot);
        }
        self.record
            .images
            .extend(Pin::of(task.spec.as_ref()).map(|pin| pin.id));
        self.tasks.push(task);
        Ok(())
    }
}

/// Lists the claims on a place that has arrived, for the nodes to remember.
pub fn moved_claims(state: &State, place: &Place, to: &str) -> Vec<pb::DataClaim> {
    let copy = record::copy(state, to, place).unwrap_or_default();
    let claim = |user: &User| pb::DataClaim {
        place: place.to_string(),
        writer: user.to_string(),
        generation: copy.generation,
        moved_to: to.to_owned(),
        moved_to_name: node_name(state, to).to_owned(),
    };
    copy.users.iter().map(claim).collect()
}
