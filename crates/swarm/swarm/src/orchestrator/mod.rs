//! Creates and stops the tasks of services: replicas, global tasks, jobs, restarts, rolling updates.
//!
//! ```text
//!   Service ─► slots ──┬─ too few or too many tasks                (replicated, global)
//!                      ├─ too few completed tasks                  (job)
//!                      ├─ a task has ended or its node is down     (restart: old one SHUTDOWN, new one READY, after a delay RUNNING)
//!                      ├─ the spec has changed                     (update: a few slots at a time, watched for failures)
//!                      └─ too many old tasks                       (reaper)
//! ```
//!
//! A service is reconciled as a whole when the service, one of its tasks or one of their nodes has changed, or when a delay is
//! over. Everything except delays and the progress of updates is read from the stored objects. So when a batch is full, the work
//! on a service stops between two slots, and begins anew in a later pass.

mod blocked_update;
mod conditions;
mod constraint_enforcer;
mod global;
mod handover;
mod job;
mod leaving;
mod memory;
mod outcome;
mod progress;
mod reaper;
mod replicated;
mod restart;
mod restart_policy;
mod scheduled;
mod slots;
mod stack_names;
mod starts;
mod task;
mod update;

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::SystemTime;

use raft_store::{Change, Error, Object, State};
use swarm_wire::pb;
use swarm_wire::pb::service_spec::Mode;

pub use self::conditions::conditions;
pub use self::leaving::{Survey, assess_leaving, written_folders};
use self::memory::Memory;
pub use self::outcome::{Outcome, outcome};
pub use self::scheduled::{Run, last_run};
use self::slots::is_global;
use self::stack_names::StackNames;
use crate::ext::{TaskExt, takes_same_tasks};
use crate::pass::Pass;
use crate::{homes, records, task_budget, versions};

/// Collects what has changed, and reconciles it in [`Self::run`].
#[derive(Default)]
pub struct Orchestrator {
    services: BTreeSet<String>,
    /// Services that wait for room in a batch. They take turns.
    queue: VecDeque<String>,
    /// Services whose excess of tasks is in the log.
    reported: BTreeSet<String>,
    nodes: BTreeSet<String>,
    tasks_without_service: BTreeSet<String>,
    versions: versions::Upkeep,
    homes: homes::Upkeep,
    memory: Memory,
    stack_names: StackNames,
}

impl Orchestrator {
    pub fn handle_change(&mut self, change: &Change) {
        if let Change::Removed(Object::Task(task)) = change {
            self.memory.starts.forget(&task.id);
        }
        if self.is_progress(change) {
            return;
        }
        self.versions.handle_change(change);
        if let Change::Updated {
            old: Object::Node(old),
            new: Object::Node(new),
        } = change
            && takes_same_tasks(old, new)
        {
            return;
        }
        match change.object() {
            Object::Service(service) => {
                self.services.insert(service.id.clone());
            }
            Object::Task(task) if task.service_id.is_empty() => {
                self.tasks_without_service.insert(task.id.clone());
            }
            Object::Task(task) => {
                self.services.insert(task.service_id.clone());
            }
            Object::Node(node) => {
                self.nodes.insert(node.id.clone());
            }
            Object::Resource(record) if let Some(id) = records::changed_service(record) => {
                // The record may have come after the removal of its service.
                if matches!(change, Change::Created(_)) {
                    self.services.insert(id.to_owned());
                }
            }
            _ => self.homes.handle_change(change),
        }
    }

    /// Whether a task has only come closer to running, so that its service needs nothing. Only updates, handovers,
    /// delayed starts and homes wait for that.
    fn is_progress(&self, change: &Change) -> bool {
        let Change::Updated {
            old: Object::Task(old),
            new: Object::Task(new),
        } = change
        else {
            return false;
        };
        let waited_for_node =
            old.desired_state() == pb::TaskState::Ready && old.observed() < pb::TaskState::Assigned;
        let gets_home = new.observed() >= pb::TaskState::Starting && homes::has_data(new);
        old.desired_state == new.desired_state
            && !waited_for_node
            && !gets_home
            && !old.ended()
            && !new.ended()
            && !self.memory.updates.contains_key(&new.service_id)
            && !self.memory.handovers.contains(&new.service_id)
    }

    /// Returns when to run again even if nothing changes.
    pub fn next_run(&self) -> Option<SystemTime> {
        let runs = [self.memory.next_run(), self.homes.next_run()];
        runs.into_iter().flatten().min()
    }

    pub fn run(&mut self, pass: &mut Pass) -> Result<(), Error> {
        while !pass.is_full()
            && let Some(id) = self.tasks_without_service.pop_first()
        {
            reaper::reap_task_without_service(pass, &id)?;
        }
        if pass.is_full() {
            return Ok(());
        }
        self.versions.run(pass)?;
        self.services.extend(self.homes.run(pass, &self.nodes)?);
        for id in std::mem::take(&mut self.nodes) {
            constraint_enforcer::run(pass, &id)?;
            self.add_services_of_node(pass, &id);
            if pass.is_full() {
                self.nodes.insert(id);
            }
        }
        self.services.extend(self.memory.due(pass.now));
        let affected = self.stack_names.update(pass.state(), &self.services);
        self.services.extend(affected);
        for id in &self.queue {
            self.services.remove(id);
        }
        self.queue.extend(std::mem::take(&mut self.services));
        while !pass.is_full()
            && let Some(id) = self.queue.pop_front()
        {
            self.memory.clear_next_run(&id);
            self.reconcile(pass, &id)?;
            if pass.is_full() {
                self.queue.push_back(id);
            }
        }
        Ok(())
    }

    /// Stops old tasks that keep the new tasks of updates from starting. `fits_without` tells
    /// whether a new task would get its addresses and a node once the old ones have ended.
    pub fn unblock_updates(
        &mut self,
        pass: &mut Pass,
        mut fits_without: impl FnMut(&pb::Task, &[Arc<pb::Task>]) -> bool,
    ) -> Result<(), Error> {
        let mut advanced = Vec::new();
        for (service, progress) in &mut self.memory.updates {
            let active = progress.active.len();
            blocked_update::unblock(pass, service, progress, &mut fits_without)?;
            if progress.active.len() < active {
                advanced.push(service.clone());
            }
        }
        // Passing over a slot may write nothing, so no change would continue the update.
        for service in advanced {
            self.memory.set_next_run(&service, Some(pass.now));
        }
        Ok(())
    }

    /// Adds the services with tasks on the node, and all global services, which may need one there.
    fn add_services_of_node(&mut self, pass: &Pass, node: &str) {
        let state = pass.state();
        let on_node = state.node_tasks(node).map(|task| &task.service_id);
        self.services
            .extend(on_node.filter(|id| !id.is_empty()).cloned());
        let global = state.services.values().filter(|service| is_global(service));
        self.services
            .extend(global.map(|service| service.id.clone()));
    }

    fn reconcile(&mut self, pass: &mut Pass, id: &str) -> Result<(), Error> {
        let memory = &mut self.memory;
        memory.handovers.remove(id);
        homes::settle_new_copies(pass, id)?;
        let Some(service) = pass.state().services.get(id).cloned() else {
            memory.updates.remove(id);
            self.reported.remove(id);
            records::remove(pass, &records::of_changes(id))?;
            homes::Upkeep::forget_service(pass, id)?;
            return reaper::reap_removed_service(pass, id);
        };
        task::update_labels(pass, &service, &self.stack_names.contested(id))?;
        homes::remember(pass, &service)?;
        if task_budget::is_exceeded_by(pass.state(), &service)
            && !is_global(&service)
            && self.reported.insert(service.id.clone())
        {
            tracing::warn!(
                service = id,
                "a service asks for too many tasks, and gets no further ones: scale it down"
            );
        }
        match service.spec.as_ref().and_then(|spec| spec.mode.as_ref()) {
            Some(Mode::Replicated(_)) => replicated::reconcile(memory, pass, &service)?,
            Some(Mode::Global(_)) => global::reconcile(memory, pass, &service)?,
            Some(Mode::ReplicatedJob(_) | Mode::GlobalJob(_)) => {
                job::reconcile(memory, pass, &service)?;
                scheduled::run_if_due(memory, pass, &service)?;
            }
            None => return Ok(()),
        }
        if pass.is_full() {
            return Ok(());
        }
        let next_start = memory.starts.run(pass, &service)?;
        memory.set_next_run(id, next_start);
        reaper::reap_history(pass, &service)
    }
}

/// Whether a task matches the present spec of its service.
pub fn is_up_to_date(state: &State, task: &pb::Task) -> bool {
    let service = state.services.get(&task.service_id);
    service.is_some_and(|service| !task::is_dirty(state, service, task))
}
