//! Replaces tasks that have ended or whose node is down.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use raft_store::Error;
use swarm_wire::pb;

use super::restart_policy::{delay, should_restart};
use super::slots::{Key, Tasks};
use super::starts::DelayedStarts;
use super::{slots, task};
use crate::ext::NodeExt;
use crate::pass::Pass;

/// Shuts a task down and creates another one in its slot, if the restart policy allows it. `by_slot` has all tasks of the service, and
/// gets the new one.
pub fn restart(
    starts: &mut DelayedStarts,
    pass: &mut Pass,
    service: &Arc<pb::Service>,
    old: &Arc<pb::Task>,
    by_slot: &mut BTreeMap<Key, Tasks>,
) -> Result<(), Error> {
    let node = pass.state().nodes.get(&old.node_id);
    let evicted = !old.node_id.is_empty() && node.is_none_or(|node| node.evicts(old));
    if !evicted && starts.is_delayed(old, pass.now) {
        // It failed before its own delay was over. Replacing it now would create tasks in a tight loop.
        return Ok(());
    }
    let key: Key = slots::key(service, old);
    let slot = by_slot.entry(key.clone()).or_default();
    pass.set_desired(&old.id, pb::TaskState::Shutdown)?;
    if !should_restart(slot, old) {
        return Ok(());
    }
    let id = task::create(pass, service, (key.0, &key.1), pb::TaskState::Ready)?;
    slot.extend(pass.state().tasks.get(&id).cloned());
    // A task that had to leave its node has not failed: start its replacement at once.
    let delay = if evicted { Duration::ZERO } else { delay(old) };
    starts.delay_until(&id, pass.now + delay);
    Ok(())
}
