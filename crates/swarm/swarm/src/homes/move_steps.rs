//! The leader's steps in a move. `moving` shows their order.

use std::collections::BTreeSet;
use std::time::SystemTime;

use raft_store::{Error, State};
use swarm_wire::pb;

use super::choice::Atlas;
use super::image_volumes;
use super::moving::{LEASE, MOVE, Move, Phase};
use super::places::{self, Place};
use super::record::{self, DataCopy, Kind};
use super::spec::is_tied;
use crate::ext::TaskExt as _;
use crate::pass::{Pass, time};
use crate::records;

impl Move {
    /// Lists the tasks that have the data open, and that will follow it.
    pub fn open_tasks<'a>(&self, state: &'a State) -> Vec<&'a pb::Task> {
        let mut nodes = BTreeSet::from_iter(self.copies.values());
        nodes.extend(self.image_volumes.iter().map(|(.., node)| node));
        let atlas = Atlas::new(state);
        let mut open = Vec::new();
        for task in nodes.into_iter().flat_map(|node| state.node_tasks(node)) {
            let service = state.services.get(&task.service_id);
            let follows = service.is_none_or(|service| service.spec.as_ref().is_some_and(is_tied));
            let is_taken = |place: &Place| self.takes(&task.node_id, place);
            // A reader that is not tied to the data stays, and does no harm.
            let has_data = self.takes_image_volumes(task)
                || places::written(task).iter().any(is_taken)
                || places::local(task).iter().any(|own| is_taken(&own.place))
                    && atlas.holders(task).iter().any(|(place, _)| is_taken(place));
            if follows && has_data && !task.has_stopped() {
                open.push(task.as_ref());
            }
        }
        open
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
