//! Numbers the tasks on a macvlan or ipvlan network, so that no two of them get one address.
//!
//! Only the nodes know such a network's addresses. A task with the seat n takes the n-th address of its node's range.

use std::collections::{BTreeMap, BTreeSet};

use engine_types::own_labels::SEAT;
use raft_store::State;
use swarm_wire::pb;

use crate::ext::{NetworkExt as _, TaskExt as _};

/// The seats that are taken, by network. They are read from the tasks when the first one is needed.
#[derive(Default)]
pub(super) struct Seats(Option<BTreeMap<String, Row>>);

#[derive(Default)]
struct Row {
    taken: BTreeSet<u32>,
    /// No seat below it is free.
    next: u32,
}

impl Seats {
    pub fn assign(&mut self, state: &State, attachments: &mut [pb::NetworkAttachment]) {
        for attachment in attachments {
            let Some(network) = &attachment.network else {
                continue;
            };
            if !matches!(network.driver(), "macvlan" | "ipvlan") {
                continue;
            }
            let rows = self.0.get_or_insert_with(|| read(state));
            let row = rows.entry(network.id.clone()).or_default();
            while !row.taken.insert(row.next) {
                row.next += 1;
            }
            let options = &mut attachment.driver_attachment_opts;
            options.insert(SEAT.into(), row.next.to_string());
        }
    }
}

fn read(state: &State) -> BTreeMap<String, Row> {
    let mut rows = BTreeMap::<String, Row>::new();
    let tasks = state.tasks.values().filter(|task| !task.has_stopped());
    for attachment in tasks.flat_map(|task| &task.networks) {
        let Some(network) = &attachment.network else {
            continue;
        };
        let row = rows.entry(network.id.clone()).or_default();
        match attachment.driver_attachment_opts.get(SEAT) {
            Some(seat) => row.taken.extend(seat.parse::<u32>()),
            // A task from another leader has one of the first addresses.
            None => row.next += 1,
        }
    }
    rows
}
