//! The record of the move that is under way. The manager that runs `swarm move` copies the data, and the leader does the rest.
//!
//! ```text
//!   the command:  Asked            Stopping           Copied
//!                      ╲          ╱        ╲         ╱      ╲
//!   the leader:          Copying             Stopped          gives the claims to the new node, and removes the record
//! ```
//!
//! Until that last transaction, the old copy is the only one that counts. So the leader ends a move whose command has fallen silent
//! by removing the record.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, SystemTime};

use raft_store::{Error, State};
use serde::{Deserialize, Serialize};
use swarm_wire::pb;

use super::image_volumes::{self, slot_key};
use super::places::{self, Place};
use super::record::{self, DataCopy, Kind};
use super::spec::is_tied;
use crate::ext::TaskExt as _;
use crate::pass::{Pass, time};
use crate::records::{self, Entries};

/// The record's name, and the key of its only entry.
pub const MOVE: &str = "move";
/// How long the command may be silent. An election takes less.
pub const LEASE: Duration = Duration::from_secs(20);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Phase {
    Cancelled,
    Asked,
    Copying,
    Stopping,
    Stopped,
    Copied,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Move {
    pub id: String,
    pub to: String,
    pub phase: Phase,
    /// The command raises it to show that it is alive.
    pub beats: u64,
    /// The node that has each place.
    pub copies: BTreeMap<Place, String>,
    /// The service's id, the slot and the node of the volumes for an image's `VOLUME`.
    pub image_volumes: BTreeSet<(String, String, String)>,
    /// The ids of the pinned images that the new node may fetch from the managers.
    pub images: BTreeSet<String>,
}

impl Move {
    pub fn of(state: &State) -> Option<Self> {
        serde_json::from_str(records::read(state, MOVE)?.get(MOVE)?).ok()
    }

    pub fn entries(&self) -> Entries {
        let json = serde_json::to_string(self).unwrap_or_default();
        Entries::from([(MOVE.into(), json)])
    }

    pub(super) fn takes(&self, node: &str, place: &Place) -> bool {
        let mut copies = self.copies.iter();
        copies.any(|(moved, from)| from == node && moved.overlaps(place))
    }

    pub(super) fn takes_image_volumes(&self, task: &pb::Task) -> bool {
        let key = slot_key(task);
        let mut slots = self.image_volumes.iter();
        slots.any(|(service, slot, _)| *service == task.service_id && *slot == key)
    }

    /// Lists the tasks that have the data open, and that will follow it.
    pub fn open_tasks<'a>(&self, state: &'a State) -> Vec<&'a pb::Task> {
        let mut nodes = BTreeSet::from_iter(self.copies.values());
        nodes.extend(self.image_volumes.iter().map(|(.., node)| node));
        let mut open = Vec::new();
        for task in nodes.into_iter().flat_map(|node| state.node_tasks(node)) {
            let service = state.services.get(&task.service_id);
            let follows = service.is_none_or(|service| service.spec.as_ref().is_some_and(is_tied));
            let mut mounts = places::local(task).into_iter();
            let has_data = self.takes_image_volumes(task)
                || mounts.any(|mount| self.takes(&task.node_id, &mount.place));
            if follows && has_data && !task.has_stopped() {
                open.push(task.as_ref());
            }
        }
        open
    }

    /// Whether the records say that all of the data is on the new node.
    pub fn has_arrived(&self, state: &State) -> bool {
        let has_copy =
            |place| record::copy(state, &self.to, place).is_some_and(|copy| !copy.is_abandoned());
        let slots = BTreeSet::from_iter(image_volumes::all(state));
        let mut moved = self.image_volumes.iter();
        self.copies.keys().all(has_copy)
            && moved.all(|(service, slot, from)| !slots.contains(&(service, slot, from)))
    }

    /// Whether nothing has happened that makes the new copies wrong, such as a release.
    fn is_valid(&self, state: &State) -> bool {
        let is_current = |node: &str, place| {
            record::copy(state, node, place).is_some_and(|copy| !copy.is_abandoned())
        };
        let mut copies = self.copies.iter();
        state.nodes.contains_key(&self.to)
            && copies.all(|(place, from)| is_current(from, place) && !is_current(&self.to, place))
    }

    fn commit(&self, pass: &mut Pass) -> Result<(), Error> {
        for (place, from) in &self.copies {
            let old = record::copy(pass.state(), from, place).unwrap_or_default();
            let new = DataCopy {
                generation: record::next_generation(pass, place),
                kind: Kind::Local,
                ..old
            };
            record::change(pass, &self.to, place, |copy| *copy = new)?;
            record::change(pass, from, place, |copy| {
                copy.dismiss(|_| true);
                copy.kind = Kind::Moved;
            })?;
        }
        for (service, slot, _) in &self.image_volumes {
            image_volumes::set(pass, service, slot, Some(&self.to))?;
        }
        Ok(())
    }
}

/// Takes the leader's next step. Returns when the lease ends.
pub(super) fn advance(pass: &mut Pass) -> Result<Option<SystemTime>, Error> {
    let state = pass.state().clone();
    let Some(stored) = records::find(&state, MOVE) else {
        return Ok(None);
    };
    let renewed = stored.meta.and_then(|meta| time(&meta.updated_at?));
    let end = renewed.unwrap_or(pass.now) + LEASE;
    let alive = Move::of(&state).filter(|own| own.phase != Phase::Cancelled && pass.now < end);
    let Some(mut own) = alive else {
        records::remove(pass, MOVE)?;
        return Ok(None);
    };
    match own.phase {
        Phase::Asked => {
            // No deploy may take a half-made copy for the data.
            for place in own.copies.keys() {
                record::change(pass, &own.to, place, |copy| {
                    if copy.users.iter().all(|user| !user.is_present(&state)) {
                        copy.dismiss(|_| true);
                        copy.kind = Kind::Moved;
                    }
                })?;
            }
            own.phase = Phase::Copying;
        }
        Phase::Stopping if own.open_tasks(&state).is_empty() => own.phase = Phase::Stopped,
        Phase::Copied => {
            if own.is_valid(&state) && own.open_tasks(&state).is_empty() {
                own.commit(pass)?;
            }
            records::remove(pass, MOVE)?;
            return Ok(None);
        }
        _ => return Ok(Some(end)),
    }
    records::write(pass, MOVE, own.entries())?;
    Ok(Some(end))
}
