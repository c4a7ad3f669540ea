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
use std::time::Duration;

use raft_store::State;
use serde::{Deserialize, Serialize};
use swarm_wire::pb;

use super::image_volumes::{self, slot_key};
use super::places::Place;
use super::record;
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

    /// Whether the records say that all of the data is on the new node.
    pub fn has_arrived(&self, state: &State) -> bool {
        let has_copy =
            |place| record::copy(state, &self.to, place).is_some_and(|copy| !copy.is_abandoned());
        let slots = BTreeSet::from_iter(image_volumes::all(state));
        let mut moved = self.image_volumes.iter();
        self.copies.keys().all(has_copy)
            && moved.all(|(service, slot, from)| !slots.contains(&(service, slot, from)))
    }
}
