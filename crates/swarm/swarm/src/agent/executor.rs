//! The interface to the code that runs tasks on this node.

use std::collections::BTreeSet;
use std::sync::Arc;

use async_trait::async_trait;
use swarm_wire::pb;
use tokio::sync::mpsc;

use crate::anywhere::Directory;

/// Runs tasks on this node. Errors become task states.
#[async_trait]
pub trait Executor: Send + Sync + 'static {
    async fn describe(&self) -> pb::NodeDescription;
    /// Returns when the description has changed in a way that cannot wait for the next regular check.
    async fn description_changed(&self) {
        std::future::pending().await
    }
    /// Called before stored tasks resume, and whenever the tunnel's directory has changed. In a
    /// session it comes before `configure`, the keys and all tasks, which wait for it.
    async fn set_directory(&self, _directory: Arc<Directory>) {}
    /// Called when no session could be opened for a while, or with `is_clone` when the leader has said that this node runs on another host.
    async fn session_failed(&self, _is_clone: bool) {}

    /// Returns an IPv4 socket inside the tunnel, where each manager answers on port 2377.
    fn tunnel_socket(&self) -> Option<tokio::net::TcpSocket> {
        None
    }
    /// Called at the start of a session and when the node object has changed (availability, role,
    /// network attachments). Returns whether it succeeded; if not, it is called again later.
    async fn configure(&self, node: &pb::Node) -> bool;
    /// Sets the keys of the gossip between nodes. The first call starts it. Returns whether it
    /// succeeded; if not, it is called again later.
    async fn set_network_bootstrap_keys(&self, keys: Vec<pb::EncryptionKey>) -> bool;
    /// Called before a task's controller runs, and whenever the managers have changed the task.
    async fn assigned(&self, _task: &pb::Task) {}
    /// Stops what runs for other tasks than these, as after the node's files were deleted or restored from a backup. Called once,
    /// before the first assignments are applied.
    async fn stop_other_tasks(&self, _known: &BTreeSet<String>) {}
    /// Returns how far this node has followed the tunnel's switch, for [`Manager::readiness`](crate::manager::Manager::readiness).
    async fn readiness(&self) -> Vec<u8> {
        Vec::new()
    }
    /// Lists the volumes and folders that tasks have written to, for the start of a session.
    async fn claims(&self) -> Vec<pb::DataClaim> {
        Vec::new()
    }
    /// Creates the controller of a task: a container, or a network attachment if `task.spec.runtime` says so.
    fn controller(
        &self,
        task: Arc<pb::Task>,
        dependencies: Arc<dyn Dependencies>,
    ) -> Box<dyn TaskController>;
    /// Returns the log lines of a task on this node, or `None` if it has no logs. The agent fills in their context. When following,
    /// the lines end when the receiver is dropped.
    ///
    /// `options.tail` is 0 for all lines and -n-1 for the last n; without `streams` both are returned.
    async fn logs(
        &self,
        _task_id: &str,
        _options: pb::LogSubscriptionOptions,
    ) -> Option<mpsc::Receiver<pb::LogMessage>> {
        None
    }
}

/// The secrets and configs that a task may use.
pub trait Dependencies: Send + Sync {
    fn secret(&self, id: &str) -> Option<pb::Secret>;
    fn config(&self, id: &str) -> Option<pb::Config>;
}

/// Drives one task on this node. Calls never overlap.
///
/// The futures of `prepare`, `start` and `wait` may be dropped when the task has to stop (the first two only after 2 s);
/// `shutdown` or `remove` follow.
///
/// After a restart of the engine, the task given to [`Executor::controller`] has the state that it had reached. Then `prepare` is
/// called again for READY and later states, `start` too for RUNNING, and `wait`. These calls adopt what exists. They do not restart
/// a container that has ended in the meantime: `wait` reports its end.
#[async_trait]
pub trait TaskController: Send {
    /// PREPARING: does everything up to a created container. The task is REJECTED on an error.
    async fn prepare(&mut self) -> Result<(), TaskError>;
    /// STARTING: returns when the container is running and, with a health check, healthy.
    async fn start(&mut self) -> Result<(), TaskError>;
    /// RUNNING: returns when the container has ended by itself.
    async fn wait(&mut self) -> Result<(), TaskError>;
    /// Stops the task gracefully (drain, signal, grace period). It also follows each failure of `start` and `wait`.
    async fn shutdown(&mut self) -> Result<(), TaskError>;
    /// Removes everything that is left of the task on this node.
    async fn remove(&mut self) -> Result<(), TaskError>;
    async fn container_status(&self) -> Option<pb::ContainerStatus>;
    async fn port_status(&self) -> Option<pb::PortStatus>;
    /// Describes the volumes and folders that the task writes to.
    async fn data(&mut self, _has_ended: bool) -> Vec<pb::DataReport> {
        Vec::new()
    }
}

#[derive(Clone, Debug, thiserror::Error)]
pub enum TaskError {
    /// With the code 0, the task is complete.
    #[error("task: non-zero exit ({code})")]
    Exit { code: i32, message: String },
    /// A user has restarted the container. The agent adopts it, as after a restart of the engine.
    #[error("task: container was restarted")]
    Restarted,
    /// The work goes on. The agent reports this progress, and calls again at once.
    #[error("{0}")]
    Pending(String),
    /// The agent tries again.
    #[error("{0}")]
    Temporary(String),
    #[error("{0}")]
    Fatal(String),
}
