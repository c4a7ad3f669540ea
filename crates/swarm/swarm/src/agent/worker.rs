//! Runs the tasks that the managers assign to this node, each with a [`Runner`].

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use swarm_wire::pb;
use swarm_wire::pb::assignment::Item;
use swarm_wire::pb::assignment_change::AssignmentAction;
use tokio::sync::{Mutex, OnceCell, watch};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::{debug, warn};

use super::database::{Database, Write};
use super::dependencies::Assigned;
use super::executor::Executor;
use super::reporter::Reporter;
use super::runner::{Desired, Runner};
use super::slots::Slots;

pub(super) struct Worker {
    executor: Arc<dyn Executor>,
    database: Database,
    assigned: Assigned,
    slots: Slots,
    pub reporter: Reporter,
    tasks: Mutex<Tasks>,
    /// For log subscriptions, which have to notice new tasks. They wake once for each message of assignments.
    listing: watch::Sender<BTreeMap<String, Arc<pb::Task>>>,
    others_stopped: OnceCell<()>,
    runners: TaskTracker,
    stop: CancellationToken,
}

/// Tells the runners what their tasks should do, by the id of the task.
type Tasks = BTreeMap<String, watch::Sender<Desired>>;

/// A task has to find its predecessor in [`Slots`] as soon as it runs.
fn predecessors_first(tasks: &mut [pb::Task]) {
    tasks.sort_by_key(|task| task.desired_state() < pb::TaskState::Shutdown);
}

impl Worker {
    /// Continues the tasks that were stored before a restart.
    pub async fn start(
        executor: Arc<dyn Executor>,
        database: Database,
        mut stored: Vec<pb::Task>,
    ) -> Arc<Self> {
        let worker = Arc::new(Self {
            executor,
            database,
            assigned: Assigned::default(),
            slots: Slots::default(),
            reporter: Reporter::default(),
            tasks: Mutex::default(),
            listing: watch::Sender::default(),
            others_stopped: OnceCell::new(),
            runners: TaskTracker::new(),
            stop: CancellationToken::new(),
        });
        {
            let mut tasks = worker.tasks.lock().await;
            predecessors_first(&mut stored);
            for task in stored {
                worker.executor.assigned(&task).await;
                worker.run(&mut tasks, worker.list(&task));
            }
        }
        worker
    }

    /// Applies a message of the assignments stream. A `complete` one contains all tasks of this node: others are removed.
    pub async fn assign(&self, complete: bool, changes: Vec<pb::AssignmentChange>) {
        let mut tasks = self.tasks.lock().await;
        let mut named = BTreeSet::new();
        let (mut updates, mut removals) = (Vec::new(), Vec::new());
        if complete {
            self.assigned.clear();
        }
        // Store secrets and configs before starting the tasks that need them.
        for change in changes {
            let remove = change.action() == AssignmentAction::Remove;
            match (
                change.assignment.and_then(|assignment| assignment.item),
                remove,
            ) {
                (Some(Item::Secret(secret)), false) => self.assigned.put_secret(secret),
                (Some(Item::Secret(secret)), true) => self.assigned.remove_secret(&secret.id),
                (Some(Item::Config(config)), false) => self.assigned.put_config(config),
                (Some(Item::Config(config)), true) => self.assigned.remove_config(&config.id),
                (Some(Item::Task(task)), false) => {
                    named.insert(task.id.clone());
                    updates.push(task);
                }
                (Some(Item::Task(task)), true) => removals.push(task.id),
                (Some(Item::Volume(volume)), _) => {
                    warn!(
                        volume.id = volume.id,
                        "cluster volumes are not supported on this node"
                    );
                }
                (None, _) => debug!("ignored an assignment of unknown type"),
            }
        }
        if complete {
            let unnamed = tasks.keys().filter(|id| !named.contains(*id));
            removals = unnamed.cloned().collect();
            named.extend(removals.iter().cloned());
            let stop_others = || self.executor.stop_other_tasks(&named);
            self.others_stopped.get_or_init(stop_others).await;
        }
        for id in removals {
            self.remove(&mut tasks, &id).await;
        }
        predecessors_first(&mut updates);
        for task in updates {
            self.update(&mut tasks, task).await;
        }
        self.listing.send_modify(|_| {});
    }

    async fn update(&self, tasks: &mut Tasks, task: pb::Task) {
        // This comes first, so that an earlier runner of the task does not delete the new record.
        let listed = self.list(&task);
        self.database
            .write(Write::Task(Box::new(task.clone())))
            .await;
        self.executor.assigned(&task).await;
        let state = task.desired_state();
        let Some(runner) = tasks.get(&task.id) else {
            return self.run(tasks, listed);
        };
        if state >= pb::TaskState::Shutdown {
            self.slots.note_stop(&task);
        }
        runner.send_if_modified(|current| {
            let later = state > current.state;
            if later {
                current.state = state;
            }
            later
        });
    }

    async fn remove(&self, tasks: &mut Tasks, id: &str) {
        let mut removed = None;
        self.listing.send_if_modified(|all| {
            removed = all.remove(id);
            false
        });
        // The record stays until the runner has ended, so that the next daemon can finish the removal.
        if let Some(task) = removed {
            self.slots.note_stop(&task);
            let mut task = Arc::unwrap_or_clone(task);
            task.set_desired_state(pb::TaskState::Remove);
            self.database.write(Write::Task(Box::new(task))).await;
        }
        self.reporter.remove(id);
        if let Some(runner) = tasks.remove(id) {
            runner.send_modify(|desired| desired.remove = true);
        }
    }

    /// Adds a task to the listing, unless it is there. Subscribers are not woken yet.
    fn list(&self, task: &pb::Task) -> Arc<pb::Task> {
        let task = Arc::new(task.clone());
        self.listing.send_if_modified(|all| {
            all.entry(task.id.clone()).or_insert(task.clone());
            false
        });
        task
    }

    fn run(&self, tasks: &mut Tasks, task: Arc<pb::Task>) {
        let (desired, receiver) = watch::channel(Desired {
            state: task.desired_state(),
            remove: false,
        });
        let dependencies = self.assigned.for_task(&task);
        let controller = self.executor.controller(task.clone(), dependencies);
        let runner = Runner::new(
            task.clone(),
            controller,
            receiver,
            self.reporter.clone(),
            self.database.clone(),
            self.slots.clone(),
        );
        let database = self.database.clone();
        let listing = self.listing.subscribe();
        let id = task.id.clone();
        let run = Box::pin(runner.run());
        let running = self.stop.clone().run_until_cancelled_owned(async move {
            run.await;
            // The managers may have assigned the task again.
            if !listing.borrow().contains_key(&id) {
                database.write(Write::Remove(id)).await;
            }
        });
        self.runners.spawn(boxed::future(running));
        tasks.insert(task.id.clone(), desired);
    }

    pub fn listing(&self) -> watch::Receiver<BTreeMap<String, Arc<pb::Task>>> {
        self.listing.subscribe()
    }

    pub fn executor(&self) -> &Arc<dyn Executor> {
        &self.executor
    }

    /// Stops driving the tasks. Their containers keep running, unless `remove` is set: then stops and removes them first.
    pub async fn stop(&self, remove: bool) {
        self.runners.close();
        if remove {
            self.assign(true, Vec::new()).await;
        } else {
            self.stop.cancel();
        }
        self.runners.wait().await;
    }
}
