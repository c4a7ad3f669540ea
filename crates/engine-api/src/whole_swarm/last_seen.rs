//! Remembers which nodes are silent, and the container names that each was last seen with.
//!
//! A search need not wait for a silent node again, and still knows that a name is ambiguous.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard, PoisonError};

use swarm_node::NodeEngine;

const MAX_NAMES: usize = 4096;
const MAX_NAME_LENGTH: usize = 256;

#[derive(Default)]
pub struct LastSeen {
    pub is_silent: bool,
    pub names: BTreeSet<String>,
}

impl LastSeen {
    pub fn add(&mut self, name: &str) {
        if self.names.len() < MAX_NAMES && name.len() <= MAX_NAME_LENGTH {
            self.names.insert(name.to_owned());
        }
    }
}

/// All listeners of the daemon share the table.
fn table() -> MutexGuard<'static, BTreeMap<String, LastSeen>> {
    static BY_NODE: Mutex<BTreeMap<String, LastSeen>> = Mutex::new(BTreeMap::new());
    BY_NODE.lock().unwrap_or_else(PoisonError::into_inner)
}

pub fn with<T>(node: &NodeEngine, action: impl FnOnce(&mut LastSeen) -> T) -> T {
    action(table().entry(node.id.clone()).or_default())
}

/// Forgets the nodes that have left the swarm.
pub fn retain(nodes: &[NodeEngine]) {
    let ids = BTreeSet::from_iter(nodes.iter().map(|node| &node.id));
    table().retain(|id, _| ids.contains(id));
}
