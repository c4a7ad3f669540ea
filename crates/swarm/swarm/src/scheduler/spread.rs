//! Chooses the next node for a service's tasks, from a tree with one level for each placement preference.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};

use swarm_wire::pb;
use swarm_wire::pb::placement_preference::Preference;

/// The tree is walked by recursion, so further preferences of a stored service are ignored.
pub const MAX_PREFERENCES: usize = 64;

/// The node with the smallest rank is chosen first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Rank {
    pub failures: usize,
    pub service_tasks: u64,
    pub all_tasks: u64,
}

pub struct Spread<'a> {
    /// Labels to spread over, by decreasing priority.
    labels: Vec<&'a str>,
    root: Branch,
}

#[derive(Default)]
struct Branch {
    /// Number of the service's tasks on all nodes of the branch.
    tasks: u64,
    branches: BTreeMap<String, Branch>,
    /// The nodes that may get a task, by the caller's indices.
    nodes: BinaryHeap<Reverse<(Rank, usize)>>,
}

impl<'a> Spread<'a> {
    pub fn new(task: &'a pb::Task) -> Self {
        let placement = task.spec.as_ref().and_then(|spec| spec.placement.as_ref());
        let preferences = placement.map_or(&[][..], |placement| &placement.preferences);
        let label = |preference: &'a pb::PlacementPreference| {
            let Some(Preference::Spread(over)) = &preference.preference else {
                return None;
            };
            Some(over.spread_descriptor.as_str())
        };
        Self {
            labels: preferences
                .iter()
                .filter_map(label)
                .take(MAX_PREFERENCES)
                .collect(),
            root: Branch::default(),
        }
    }

    /// Adds a node under an index, which decides between equal ranks. `tasks` counts the service's
    /// tasks on it, beside those from [`Self::take`].
    pub fn add(&mut self, index: usize, node: &pb::Node, rank: Rank, tasks: u64) {
        let mut branch = &mut self.root;
        branch.tasks += tasks;
        for label in &self.labels {
            branch = branch.branches.entry(value(node, label)).or_default();
            branch.tasks += tasks;
        }
        branch.nodes.push(Reverse((rank, index)));
    }

    /// Removes the best suitable node and counts a new task on it. Unsuitable nodes on the way are
    /// removed too, but their tasks still count.
    pub fn take(&mut self, is_suitable: impl Fn(usize) -> bool) -> Option<usize> {
        self.root.take(&is_suitable)
    }
}

impl Branch {
    fn take(&mut self, is_suitable: &impl Fn(usize) -> bool) -> Option<usize> {
        while let Some(Reverse((_, node))) = self.nodes.pop() {
            if is_suitable(node) {
                self.tasks += 1;
                return Some(node);
            }
        }
        let mut branches = Vec::from_iter(self.branches.values_mut());
        branches.sort_by_key(|branch| branch.tasks);
        let node = branches
            .into_iter()
            .find_map(|branch| branch.take(is_suitable))?;
        self.tasks += 1;
        Some(node)
    }
}

/// Returns the value of a `node.labels.` or `engine.labels.` label, or an empty string if the node does not have it.
fn value(node: &pb::Node, descriptor: &str) -> String {
    let lower = descriptor.to_ascii_lowercase();
    let name = descriptor.splitn(3, '.').nth(2).unwrap_or_default();
    let spec = node
        .spec
        .as_ref()
        .and_then(|spec| spec.annotations.as_ref());
    let engine = node.description.as_ref().and_then(|d| d.engine.as_ref());
    let labels = if lower.starts_with("node.labels.") {
        spec.map(|annotations| &annotations.labels)
    } else if lower.starts_with("engine.labels.") {
        engine.map(|engine| &engine.labels)
    } else {
        None
    };
    labels
        .and_then(|labels| labels.get(name))
        .cloned()
        .unwrap_or_default()
}
