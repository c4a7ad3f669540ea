//! Runs one task on this node: drives its controller from state to state and reports the states.

use std::future::Future;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use swarm_wire::pb;
use swarm_wire::pb::TaskState;
use swarm_wire::pb::task_status::RuntimeStatus;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tracing::{debug, info, warn};

use super::database::{Database, Write};
use super::executor::{TaskController, TaskError};
use super::reporter::Reporter;
use super::slots::Slots;
use super::state_machine::{Step, failed_state, next_step};

const RETRY: Duration = Duration::from_secs(1);
/// How long `prepare` and `start` may still run when the task has to stop.
const GRACE: Duration = Duration::from_secs(2);
/// How often to try to remove a task before giving up.
const REMOVE_ATTEMPTS: usize = 3;

/// What the managers ask for.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Desired {
    pub state: TaskState,
    /// The task is no longer assigned to this node: remove everything that belongs to it.
    pub remove: bool,
}

impl Desired {
    fn must_stop(self) -> bool {
        self.remove || self.state >= TaskState::Shutdown
    }
}

pub(super) struct Runner {
    task: Arc<pb::Task>,
    status: pb::TaskStatus,
    controller: Box<dyn TaskController>,
    desired: watch::Receiver<Desired>,
    reporter: Reporter,
    database: Database,
    slots: Slots,
}

impl Runner {
    pub fn new(
        task: Arc<pb::Task>,
        controller: Box<dyn TaskController>,
        desired: watch::Receiver<Desired>,
        reporter: Reporter,
        database: Database,
        slots: Slots,
    ) -> Self {
        let status = task.status.clone().unwrap_or_default();
        if status.state() != TaskState::Failed {
            reporter.set(&task.id, status.clone());
        }
        slots.enter(&task);
        Self {
            task,
            status,
            controller,
            desired,
            reporter,
            database,
            slots,
        }
    }

    /// Returns when the task is removed. Dropping the future leaves the container running.
    pub async fn run(mut self) {
        // Rare steps are boxed, so that a task at rest does not hold their memory.
        Box::pin(self.adopt()).await;
        loop {
            let desired = *self.desired.borrow_and_update();
            if desired.remove {
                return Box::pin(self.remove()).await;
            }
            if self.status.state() >= TaskState::Complete {
                self.slots.leave(&self.task);
            }
            let ended = match next_step(self.status.state(), desired.state) {
                Step::Rest => {
                    if self.desired.changed().await.is_err() {
                        return;
                    }
                    continue;
                }
                Step::Move(state, message) => {
                    if state == TaskState::Starting
                        && let Some(mut slots) = self.slots.blocks(&self.task)
                    {
                        self.show_progress("waits for the previous task of its slot to stop");
                        tokio::select! {
                            _ = slots.changed() => {}
                            Ok(()) = self.desired.changed() => {}
                        }
                        continue;
                    }
                    self.set_state(state, message).await;
                    continue;
                }
                Step::Prepare => {
                    let done =
                        run_unless_stopped(self.desired.clone(), GRACE, self.controller.prepare())
                            .await;
                    (done, TaskState::Ready, "prepared")
                }
                Step::Start => {
                    let done =
                        run_unless_stopped(self.desired.clone(), GRACE, self.controller.start())
                            .await;
                    (done, TaskState::Running, "started")
                }
                Step::Wait => {
                    let done = run_unless_stopped(
                        self.desired.clone(),
                        Duration::ZERO,
                        self.controller.wait(),
                    )
                    .await;
                    (done, TaskState::Complete, "finished")
                }
                Step::Shutdown => (
                    Some(self.controller.shutdown().await),
                    TaskState::Shutdown,
                    "shutdown",
                ),
            };
            match ended {
                (Some(Ok(())), state, message) => self.set_state(state, message).await,
                (Some(Err(error)), ..) => self.fail(error).await,
                (None, ..) => {}
            }
        }
    }

    /// Continues a task after a restart of the engine, without going through the states that it had reached.
    async fn adopt(&mut self) {
        let state = self.status.state();
        if state == TaskState::Failed {
            // The former daemon may not have stopped the container.
            self.stop().await;
            if !self.desired.borrow().remove {
                self.reporter.set(&self.task.id, self.status.clone());
            }
            return;
        }
        loop {
            let desired = *self.desired.borrow_and_update();
            if desired.must_stop()
                || !(TaskState::Ready..=TaskState::Running).contains(&self.status.state())
            {
                return;
            }
            debug!(task.id = self.task.id, "continuing a task after a restart");
            let mut done =
                run_unless_stopped(self.desired.clone(), GRACE, self.controller.prepare()).await;
            if matches!(done, Some(Ok(()))) && state == TaskState::Running {
                done =
                    run_unless_stopped(self.desired.clone(), GRACE, self.controller.start()).await;
            }
            match done {
                Some(Err(error)) => self.fail(error).await,
                Some(Ok(())) => {
                    // The managers may have been upgraded since the task started.
                    let data = self.controller.data(false).await;
                    if !data.is_empty() && !self.desired.borrow().remove {
                        self.reporter.set_data(&self.task.id, data);
                        self.reporter.set(&self.task.id, self.status.clone());
                    }
                    return;
                }
                None => return,
            }
        }
    }

    async fn set_state(&mut self, state: TaskState, message: &str) {
        self.status.state = state.into();
        self.status.message = message.to_owned();
        self.status.err.clear();
        self.report(None).await;
    }

    fn show_progress(&mut self, progress: &str) {
        if self.status.err != progress && !self.desired.borrow().remove {
            // `docker service ps` shows a task's error, but not its message.
            self.status.err = progress.to_owned();
            self.reporter.set(&self.task.id, self.status.clone());
        }
    }

    async fn fail(&mut self, error: TaskError) {
        let (text, code) = match &error {
            TaskError::Restarted => {
                Box::pin(self.adopt()).await;
                return self.report(None).await;
            }
            TaskError::Exit { code: 0, .. } => {
                return self.set_state(TaskState::Complete, "finished").await;
            }
            TaskError::Exit { code, message } if !message.is_empty() => {
                (message.clone(), Some(*code))
            }
            TaskError::Exit { code, .. } => (error.to_string(), Some(*code)),
            TaskError::Pending(progress) => return self.show_progress(progress),
            TaskError::Temporary(text) | TaskError::Fatal(text) => (text.clone(), None),
        };
        self.status.err = text;
        if matches!(error, TaskError::Temporary(_)) {
            self.report(code).await;
            tokio::select! {
                () = sleep(RETRY) => {}
                _ = self.desired.changed() => {}
            }
            return;
        }
        info!(
            task.id = self.task.id,
            error = self.status.err,
            "task failed"
        );
        // The report starts a successor, which may need the same volumes and ports.
        let mut failed = self.status.clone();
        failed.set_state(failed_state(self.status.state()));
        if self.status.state() >= TaskState::Starting {
            if code.is_none() {
                // The next daemon must not take an exit with 0 for the task's own.
                let write = Write::State(self.task.id.clone(), failed.clone());
                Box::pin(self.database.write(write)).await;
            }
            self.stop().await;
        }
        self.status = failed;
        self.report(code).await;
    }

    /// Stops whatever still runs of the task. After a temporary error it tries again, until the task is removed.
    async fn stop(&mut self) {
        while let Err(error) = self.controller.shutdown().await {
            warn!(task.id = self.task.id, %error, "failed to stop the task gracefully");
            if !matches!(error, TaskError::Temporary(_)) || self.desired.borrow().remove {
                return;
            }
            // The report of a failure would start the successor.
            if self.status.state() != TaskState::Failed {
                let mut status = self.status.clone();
                status.err = format!("cannot stop the task: {error}");
                self.reporter.set(&self.task.id, status);
            }
            sleep(RETRY).await;
        }
    }

    async fn report(&mut self, exit_code: Option<i32>) {
        if self.status.state() >= TaskState::Starting {
            if let Some(container) = self.controller.container_status().await {
                self.status.runtime_status = Some(RuntimeStatus::Container(container));
            }
            if let Some(code) = exit_code {
                let none = || RuntimeStatus::Container(pb::ContainerStatus::default());
                let RuntimeStatus::Container(container) =
                    self.status.runtime_status.get_or_insert_with(none);
                container.exit_code = code;
            }
            self.status.port_status = self.controller.port_status().await;
        }
        let mut data = Vec::new();
        if self.status.state() >= TaskState::Ready {
            let has_ended = self.status.state() > TaskState::Running;
            data = self.controller.data(has_ended).await;
        }
        self.status.timestamp = Some(SystemTime::now().into());
        if self.desired.borrow().remove {
            // The managers have forgotten the task.
            return;
        }
        self.reporter.set_data(&self.task.id, data);
        self.reporter.set(&self.task.id, self.status.clone());
        let write = Write::State(self.task.id.clone(), self.status.clone());
        Box::pin(self.database.write(write)).await;
    }

    async fn remove(mut self) {
        if self.status.state() < TaskState::Complete {
            self.stop().await;
        }
        for _ in 0..REMOVE_ATTEMPTS {
            match self.controller.remove().await {
                Ok(()) => break,
                Err(error) => warn!(task.id = self.task.id, %error, "failed to remove the task"),
            }
            sleep(RETRY).await;
        }
        self.slots.leave(&self.task);
    }
}

/// Runs `operation`. When the task has to stop, gives it `grace` to finish and then drops it: `None`.
async fn run_unless_stopped(
    mut desired: watch::Receiver<Desired>,
    grace: Duration,
    operation: impl Future<Output = Result<(), TaskError>>,
) -> Option<Result<(), TaskError>> {
    tokio::pin!(operation);
    tokio::select! {
        biased;
        done = &mut operation => return Some(done),
        // Fails when the agent is stopping, which is about to drop this future.
        _ = desired.wait_for(|desired| desired.must_stop()) => {}
    }
    timeout(grace, operation).await.ok()
}
