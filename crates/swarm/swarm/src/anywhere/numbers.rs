//! The lasting number of each node, from which its address in the tunnel follows.
//!
//! Numbers are given out in a circle. The cluster object goes to every node when it changes, so it
//! records the place in the circle only when a node is removed, which changes it anyway.

use std::collections::BTreeSet;

use raft_store::{Error, State, Tx};
use swarm_wire::pb;

use crate::labels::{Labelled, NUMBER};

const LAST: u16 = u16::MAX - 1;

fn read(object: &impl Labelled) -> Option<u16> {
    NUMBER.get(object).filter(|n| (1..=LAST).contains(n))
}

pub(super) fn of(node: &pb::Node) -> Option<u16> {
    read(&node.description)
}

pub(super) fn set(description: &mut pb::NodeDescription, number: Option<u16>) {
    match number {
        Some(number) => NUMBER.set(description, &number),
        None => NUMBER.remove(description),
    }
}

/// Returns the free numbers in the order in which they are given out.
pub(super) fn free(state: &State) -> impl Iterator<Item = u16> + use<> {
    let start = state
        .clusters
        .values()
        .find_map(|cluster| read(&cluster.spec));
    let start = start.unwrap_or(1);
    let used: BTreeSet<_> = state.nodes.values().filter_map(|node| of(node)).collect();
    let circle = (start..=LAST).chain(1..start);
    circle.filter(move |number| !used.contains(number))
}

/// Numbers the nodes that have no number of their own. A leader of Docker or of an earlier release
/// may have stored whatever a node claimed.
pub(super) fn assign_all(tx: &mut Tx) -> Result<(), Error> {
    let state = tx.state().clone();
    let mut free = free(&state);
    let mut taken = BTreeSet::new();
    for node in state.nodes.values() {
        if of(node).is_some_and(|number| taken.insert(number)) {
            continue;
        }
        let mut node = pb::Node::clone(node);
        if let Some(description) = &mut node.description {
            set(description, free.next());
            tx.update(node)?;
        }
    }
    Ok(())
}

/// Keeps the number of a node that is about to be removed from going to the next one that joins.
pub(crate) fn retire(state: &State, node: &pb::Node, cluster: &mut pb::Cluster) {
    if of(node).is_some()
        && let Some(next) = free(state).next()
    {
        NUMBER.set(cluster, &next);
    }
}
