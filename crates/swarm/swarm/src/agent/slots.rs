//! Keeps a task from starting while its predecessor is still stopping on this node.
//!
//! The leader waits only so long for that, and not at all for a node that counts as down.

use std::collections::BTreeMap;

use swarm_wire::pb;
use tokio::sync::watch;

use crate::ext::TaskExt as _;

/// The service's name, the slot's number and the task's id.
type Key = (String, u64, String);

/// The tasks that have not ended, and whether each has been told to stop.
#[derive(Clone, Default)]
pub(super) struct Slots(watch::Sender<BTreeMap<Key, bool>>);

fn key(task: &pb::Task) -> Option<Key> {
    let (service, slot) = task.named_slot();
    (!service.is_empty()).then(|| (service.to_owned(), slot, task.id.clone()))
}

impl Slots {
    pub fn enter(&self, task: &pb::Task) {
        let must_stop = task.desired_state() >= pb::TaskState::Shutdown;
        self.0
            .send_modify(|all| all.extend(key(task).map(|key| (key, must_stop))));
    }

    pub fn note_stop(&self, task: &pb::Task) {
        self.0.send_modify(|all| {
            if let Some(must_stop) = key(task).and_then(|key| all.get_mut(&key)) {
                *must_stop = true;
            }
        });
    }

    pub fn leave(&self, task: &pb::Task) {
        self.0
            .send_if_modified(|all| key(task).is_some_and(|key| all.remove(&key).is_some()));
    }

    /// Returns a receiver of the next change if the task has to wait. With `start-first`, its predecessor is not told to stop yet.
    pub fn blocks(&self, task: &pb::Task) -> Option<watch::Receiver<BTreeMap<Key, bool>>> {
        let (service, slot, _) = key(task)?;
        let changes = self.0.subscribe();
        let is_blocked = changes
            .borrow()
            .range((service.clone(), slot, String::new())..)
            .take_while(|((name, number, _), _)| *name == service && *number == slot)
            .any(|(_, must_stop)| *must_stop);
        is_blocked.then_some(changes)
    }
}
