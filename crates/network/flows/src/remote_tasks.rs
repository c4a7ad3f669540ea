//! Completes the tasks that a node knows only by their DNS names, as on a large network.

use std::collections::BTreeMap;

use engine_types::traffic::{Flow, FlowKey, Totals, Traffic};

use crate::totals::add;

/// Fills in the stack and the node's name of each remote task, from the report of the task's node.
pub(crate) fn complete_remote_tasks(all: &mut Traffic) {
    let nodes = all.nodes.iter().filter(|node| !node.address.is_empty());
    let nodes: BTreeMap<_, _> = nodes.map(|node| (&node.address, &node.name)).collect();
    let tasks = all.endpoints.iter().filter(|endpoint| endpoint.is_task);
    let stacks: BTreeMap<_, _> = tasks
        .map(|task| (&task.party.service, &task.party.stack))
        .collect();
    let mut has_changed = false;
    for flow in &mut all.flows {
        for party in [&mut flow.key.from, &mut flow.key.to] {
            let Some(name) = nodes.get(&party.node) else {
                continue;
            };
            party.node.clone_from(name);
            if let Some(stack) = stacks.get(&party.service) {
                party.stack.clone_from(stack);
            }
            has_changed = true;
        }
    }
    if !has_changed {
        return;
    }
    // A task may have announced its identity later, and then has two records of one flow.
    let mut joined = BTreeMap::<FlowKey, Totals>::new();
    for Flow { key, totals } in all.flows.drain(..) {
        add(&mut joined, key, totals);
    }
    let flows = joined.into_iter().map(|(key, totals)| Flow { key, totals });
    all.flows = flows.collect();
}

#[cfg(test)]
mod tests {
    use engine_types::traffic::{Endpoint, Node};

    use super::*;
    use crate::testing::flow;

    #[test]
    fn a_task_without_an_identity_gets_its_node_and_stack() {
        let mut whole = flow("app", "db", 80, 2);
        whole.key.from.node = "h2".into();
        let mut by_names = flow("app", "db", 80, 1);
        by_names.key.from.node = "192.0.2.2".into();
        by_names.key.from.stack.clear();
        let mut all = Traffic {
            nodes: vec![Node {
                name: "h2".into(),
                address: "192.0.2.2".into(),
                ..Node::default()
            }],
            endpoints: vec![Endpoint {
                party: whole.key.from.clone(),
                is_task: true,
                ..Endpoint::default()
            }],
            flows: vec![by_names, whole.clone()],
            ..Traffic::default()
        };
        complete_remote_tasks(&mut all);
        assert_eq!(all.flows.len(), 1);
        assert_eq!(all.flows[0].key, whole.key);
        let totals = all.flows[0].totals;
        assert_eq!(
            [totals.connections, totals.first_seen, totals.last_seen],
            [2, 1, 2]
        );
    }
}
