//! Decides whether a task's data chooses its node.

use swarm_wire::pb;

use super::filter::{self, Filters, Refusal};
use super::load::Loads;
use crate::ext::{NodeExt as _, TaskExt as _};
use crate::homes::{self, Atlas, Home, node_name};

pub enum Choice<'a> {
    Any,
    Node(&'a pb::Node),
    Wait(String),
}

/// `removed` are the tasks that still write although their slots are gone. `has_failed` tells whether the service keeps failing on a node.
pub fn choose<'a>(
    atlas: &Atlas<'a>,
    loads: &Loads,
    task: &pb::Task,
    removed: &[&pb::Task],
    has_failed: impl Fn(&str) -> bool,
) -> Choice<'a> {
    let state = atlas.state;
    let home = atlas.home(task);
    if let Some(old) = homes::open_in(atlas, removed, task, &home) {
        let node = node_name(state, &old.node_id);
        return Choice::Wait(format!(
            "waits until a removed task on node {node} has closed its data"
        ));
    }
    if let Home::On(id) = home
        && let Some(volume) = atlas.untried_volume(task, id)
        && state.nodes.get(id).is_some_and(|node| !node.is_silent())
    {
        let node = node_name(state, id);
        return Choice::Wait(format!(
            "waits until another task has mounted volume {volume} on node {node}, which shows whether its plugin shares it"
        ));
    }
    let try_node = |id: &str| {
        let node = state.nodes.get(id)?;
        Some((node, Filters::for_task(task).refusal(node, loads.on(id))))
    };
    let wait = |obstacle: &str| Choice::Wait(homes::waiting_text(atlas, task, &home, obstacle));
    match home {
        Home::Moving(_) | Home::Unclear(_) => wait(""),
        Home::On(id) => match try_node(id) {
            None => wait("it was removed"),
            Some((_, Some(refusal))) => wait(&filter::explain(&[refusal])),
            Some((node, None)) => match homes::awaited_node(state, task, id) {
                Some(other) => Choice::Wait(awaiting_text(task, node_name(state, other))),
                None => Choice::Node(node),
            },
        },
        Home::Unplaced => {
            if let Some(other) = atlas.unheard_node(task) {
                return Choice::Wait(awaiting_text(task, node_name(state, other)));
            }
            match atlas.last_node(task).and_then(try_node) {
                Some((node, None)) => return Choice::Node(node),
                Some((node, Some(refusal))) if is_brief(atlas, task, node, &refusal) => {
                    return wait(&filter::explain(&[refusal]));
                }
                _ => {}
            }
            match homes::neighbour(atlas, task).and_then(try_node) {
                Some((node, None))
                    if !has_failed(&node.id) && !atlas.outdated_nodes(task).contains(&*node.id) =>
                {
                    Choice::Node(node)
                }
                _ => Choice::Any,
            }
        }
    }
}

fn awaiting_text(task: &pb::Task, node: &str) -> String {
    let (service, slot) = task.named_slot();
    format!(
        "waits until node {node} has said whether it has newer data: start or remove that node, or choose a copy with \
         `pontoon swarm release {service}.{slot} --to NODE`"
    )
}

fn is_brief(atlas: &Atlas, task: &pb::Task, node: &pb::Node, refusal: &Refusal) -> bool {
    match refusal {
        // A new leader has yet to hear from it.
        Refusal::NotReady => node.state() == pb::node_status::State::Unknown,
        Refusal::Resources | Refusal::HostPort => atlas
            .state
            .node_tasks(&node.id)
            .any(|old| old.slot_id() == task.slot_id() && !old.should_run() && !old.ended()),
        // The node is up, and may only have missed its managers for a while.
        Refusal::Tunnel(_) => true,
        _ => false,
    }
}
