//! Assigns pending tasks to nodes.
//!
//! Tasks are spread over the nodes that pass all [`filter`]s: first by the service's placement preferences, then by the number of
//! the service's tasks on each node, then by the number of all tasks there. If no node is suitable, the task's status says why, and
//! the task is scheduled again when a node has changed or another task has ended. The node with a task's data comes before all of that.

mod filter;
mod generic;
mod home;
mod load;
mod policies;
mod spread;
pub mod standalone;

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use raft_store::{Change, Error, Object, State};
use swarm_wire::pb;

use crate::ext::{SlotId, TaskExt, takes_same_tasks};
use crate::homes::{self, Atlas, Home};
use crate::pass::Pass;
use filter::Refusal;
use home::Choice;
use load::{Failures, Load, Loads};
pub use spread::MAX_PREFERENCES;
use spread::{Rank, Spread};

#[derive(Default)]
pub struct Scheduler {
    loads: Loads,
    failures: Failures,
    pending: BTreeSet<String>,
    /// Tasks for which no node was suitable.
    unschedulable: BTreeSet<String>,
    /// Whether to try the unschedulable tasks again, because a node has changed or resources were released.
    retry: bool,
    /// Slots in which a task has released resources since the last run.
    vacated: BTreeSet<SlotId>,
}

impl Scheduler {
    pub fn handle_change(&mut self, change: &Change, now: std::time::SystemTime) {
        match change {
            Change::Created(Object::Task(task)) => self.add(task),
            Change::Removed(Object::Task(task)) => self.drop(task),
            Change::Updated {
                old: Object::Task(old),
                new: Object::Task(new),
            } => {
                if load::is_same(old, new) && !is_pending(old) && !is_pending(new) {
                    return;
                }
                self.drop(old);
                self.add(new);
                let failed = [pb::TaskState::Failed, pb::TaskState::Rejected];
                if failed.contains(&new.observed()) && !old.ended() {
                    self.failures.note(new, now);
                }
            }
            Change::Updated {
                old: Object::Node(old),
                new: Object::Node(new),
            } if takes_same_tasks(old, new) => {}
            Change::Created(Object::Node(_))
            | Change::Updated {
                new: Object::Node(_),
                ..
            } => {
                self.retry = true;
            }
            Change::Removed(Object::Node(node)) => {
                self.failures.forget(&node.id);
                self.retry = true;
            }
            // Its claims count again.
            Change::Created(Object::Service(_)) => self.retry = true,
            // A slot may have been released from its home.
            _ if matches!(change.object(), Object::Resource(record) if homes::is_about_homes(record)) => {
                self.retry = true
            }
            _ => {}
        }
    }

    fn add(&mut self, task: &pb::Task) {
        self.loads.add(task);
        if is_pending(task) {
            self.pending.insert(task.id.clone());
        }
    }

    fn drop(&mut self, task: &pb::Task) {
        if self.loads.remove(task) {
            self.retry = true;
            self.vacated.insert(task.slot_id());
        }
        self.pending.remove(&task.id);
        self.unschedulable.remove(&task.id);
    }

    /// Makes the next run try all unschedulable tasks again, if a node or its load has changed.
    pub fn retry_waiting(&mut self) {
        if std::mem::take(&mut self.retry) {
            self.pending.append(&mut self.unschedulable);
        }
    }

    /// Whether a node would be suitable for a waiting task once the `old` tasks have ended.
    pub fn fits_without(&mut self, state: &State, task: &pb::Task, old: &[Arc<pb::Task>]) -> bool {
        for other in old {
            self.loads.remove(other);
        }
        let filters = filter::Filters::for_task(task);
        let home = Atlas::new(state).home(task);
        let is_suitable = |node: &Arc<pb::Node>| {
            (task.node_id.is_empty() || task.node_id == node.id)
                && (home == Home::Unplaced || home == Home::On(&node.id))
                && filters.refusal(node, self.loads.on(&node.id)).is_none()
        };
        let fits = if self.unschedulable.contains(&task.id) {
            // All nodes have refused the task, and only these would change.
            old.iter()
                .filter_map(|other| state.nodes.get(&other.node_id))
                .any(is_suitable)
        } else {
            state.nodes.values().any(is_suitable)
        };
        for other in old {
            self.loads.add(other);
        }
        fits
    }

    pub fn run(&mut self, pass: &mut Pass) -> Result<(), Error> {
        let vacated = std::mem::take(&mut self.vacated);
        let successors = pass.take_tasks_in(&vacated, &mut self.unschedulable);
        self.pending.extend(successors);
        if self.pending.is_empty() || pass.is_full() {
            return Ok(());
        }
        let state = pass.state().clone();
        // Count what this run assigns at once, and take it back at the end: `handle_change` will count it.
        let mut loads = std::mem::take(&mut self.loads);
        let mut tried = Vec::new();
        let mut groups: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for id in std::mem::take(&mut self.pending) {
            let Some(task) = state.tasks.get(&id).filter(|task| is_pending(task)) else {
                continue;
            };
            if self.defer_if_full(pass, task) {
                continue;
            }
            tried.push(id);
            if !task.node_id.is_empty() {
                self.check_preassigned(pass, &state, &mut loads, task)?;
            } else {
                let version = task.spec_version.map(|version| version.index);
                groups
                    .entry((task.service_id.clone(), version))
                    .or_default()
                    .push(task);
            }
        }
        let atlas = Atlas::new(&state);
        let removed = LazyCell::new(|| {
            let tasks = state.tasks.values().map(AsRef::as_ref);
            Vec::from_iter(tasks.filter(|task| homes::is_being_removed(&state, task)))
        });
        for mut tasks in groups.into_values() {
            tasks.sort_by_key(|task| (task.slot, &task.id));
            let mut free = Vec::new();
            for task in tasks {
                if self.defer_if_full(pass, task) {
                    continue;
                }
                if !homes::has_data(task) {
                    if !self.send_home(pass, &atlas, &mut loads, task, &[])? {
                        free.push(task);
                    }
                    continue;
                }
                // It may have to join a task that this run has assigned.
                let latest = pass.state().clone();
                let atlas = Atlas::new(&latest);
                if !self.send_home(pass, &atlas, &mut loads, task, &removed)? {
                    self.spread(
                        pass,
                        &state,
                        &mut loads,
                        &[task],
                        &atlas.outdated_nodes(task),
                    )?;
                }
            }
            self.spread(pass, &state, &mut loads, &free, &BTreeSet::new())?;
        }
        for task in tried.iter().filter_map(|id| pass.state().tasks.get(id)) {
            loads.remove(task);
        }
        self.loads = loads;
        Ok(())
    }

    /// Leaves a task for the next pass if the batch is full.
    fn defer_if_full(&mut self, pass: &Pass, task: &pb::Task) -> bool {
        if pass.is_full() {
            self.pending.insert(task.id.clone());
        }
        pass.is_full()
    }

    /// Assigns a task to the node of its data, or lets it wait for that. Returns false if it may go to any node.
    fn send_home(
        &mut self,
        pass: &mut Pass,
        atlas: &Atlas,
        loads: &mut Loads,
        task: &pb::Task,
        removed: &[&pb::Task],
    ) -> Result<bool, Error> {
        let has_failed = |node: &str| self.failures.weight(task, node, pass.now) > 0;
        match home::choose(atlas, loads, task, removed, has_failed) {
            Choice::Any => return Ok(false),
            Choice::Node(node) => {
                assign(pass, loads, task, node, "scheduler assigned task to node")?
            }
            Choice::Wait(reason) => {
                self.unschedulable.insert(task.id.clone());
                pass.set_error(&task.id, &reason)?;
            }
        }
        Ok(true)
    }

    /// Checks the node of a task that has one already: a task of a global service, or a network attachment.
    fn check_preassigned(
        &mut self,
        pass: &mut Pass,
        state: &State,
        loads: &mut Loads,
        task: &pb::Task,
    ) -> Result<(), Error> {
        let Some(node) = state.nodes.get(&task.node_id) else {
            return Ok(());
        };
        let filters = filter::Filters::for_task(task);
        match filters.refusal(node, loads.on(&node.id)) {
            None => {
                let message = "scheduler confirmed task can run on preassigned node";
                assign(pass, loads, task, node, message)
            }
            Some(refusal) => {
                self.unschedulable.insert(task.id.clone());
                pass.set_error(&task.id, &filter::explain(&[refusal]))
            }
        }
    }

    /// Assigns tasks of one service with the same spec. The `outdated` nodes have an old copy of their data.
    fn spread(
        &mut self,
        pass: &mut Pass,
        state: &State,
        loads: &mut Loads,
        tasks: &[&Arc<pb::Task>],
        outdated: &BTreeSet<&str>,
    ) -> Result<(), Error> {
        let Some(first) = tasks.first() else {
            return Ok(());
        };
        let filters = filter::Filters::for_task(first);
        let (failures, now) = (&self.failures, pass.now);
        let rank = |node: &pb::Node, load: &Load, service_tasks| Rank {
            failures: failures.weight(first, &node.id, now),
            service_tasks,
            all_tasks: load.all_tasks,
        };
        let nodes = Vec::from_iter(state.nodes.values());
        let mut spread = Spread::new(first);
        let is_new = pass
            .state()
            .service_tasks(&first.service_id)
            .all(|task| task.node_id.is_empty());
        for (index, load) in loads.on_each(state.nodes.ids()).enumerate() {
            let node = nodes[index];
            let present = if is_new {
                0
            } else {
                load.service_tasks(&first.service_id)
            };
            spread.add(index, node, rank(node, load, present), present);
        }
        for (n, task) in tasks.iter().enumerate() {
            if pass.is_full() {
                self.pending
                    .extend(tasks[n..].iter().map(|task| task.id.clone()));
                break;
            }
            // The filters cost far more than the ranks, so they see only the nodes whose turn it is.
            let refusal = |node: &pb::Node| {
                let name = || Refusal::OldCopy(homes::node_name(state, &node.id).to_owned());
                filters
                    .refusal(node, loads.on(&node.id))
                    .or_else(|| outdated.contains(&*node.id).then(name))
            };
            let Some(index) = spread.take(|index| refusal(nodes[index]).is_none()) else {
                let refusals: Vec<_> = nodes.iter().filter_map(|node| refusal(node)).collect();
                let reason = filter::no_suitable_node(&refusals);
                for task in &tasks[n..] {
                    if !self.defer_if_full(pass, task) {
                        pass.set_error(&task.id, &reason)?;
                        self.unschedulable.insert(task.id.clone());
                    }
                }
                return Ok(());
            };
            let node = nodes[index];
            assign(pass, loads, task, node, "scheduler assigned task to node")?;
            let load = loads.on(&node.id);
            let present = load.service_tasks(&first.service_id);
            // `take` has counted the new task already.
            spread.add(index, node, rank(node, load, present), 0);
        }
        Ok(())
    }
}

fn is_pending(task: &pb::Task) -> bool {
    task.observed() == pb::TaskState::Pending && task.should_run()
}

fn assign(
    pass: &mut Pass,
    loads: &mut Loads,
    task: &pb::Task,
    node: &pb::Node,
    message: &str,
) -> Result<(), Error> {
    let mut new = task.clone();
    new.node_id = node.id.clone();
    homes::place(pass, &mut new)?;
    let available = generic::available(node, loads.on(&node.id).generic());
    new.assigned_generic_resources =
        generic::choose(available, &generic::reserved(task)).unwrap_or_default();
    new.status = Some(pass.status(pb::TaskState::Assigned, message));
    loads.add(&new);
    pass.update(new)
}
