//! Ends the containers of tasks that no agent drives.

use std::collections::BTreeSet;
use std::path::Path;

use engine::Engine;
use engine_types::{ErrorKind, Filters, Result};
use futures_util::future::join_all;
use tracing::warn;

use super::secret_files::SecretFiles;
use crate::data::TASK_LABEL;

/// Removes the containers and secrets of all tasks, if the agent cannot start because its files are damaged or locked. Their volumes stay.
pub async fn remove(engine: &Engine, exec_root: &Path) -> Result<()> {
    for (task, container) in task_containers(engine, true).await? {
        match engine.remove(&container, true, false).await {
            Err(error) if error.kind != ErrorKind::NotFound => return Err(error),
            _ => remove_secrets(exec_root, &task),
        }
    }
    Ok(())
}

/// Stops the containers of all other tasks than these. They are not removed, because a user who has lost the swarm may need their files.
pub async fn stop_others(
    engine: &Engine,
    exec_root: &Path,
    known: &BTreeSet<String>,
) -> Result<()> {
    let mut running = task_containers(engine, false).await?;
    running.retain(|(task, _)| !known.contains(task));
    let stops = running.iter().map(|(task, container)| async move {
        warn!(
            task,
            container, "stopping the container of a task that this node does not have"
        );
        match engine.stop(container, None, None).await {
            Err(error) if !matches!(error.kind, ErrorKind::NotFound | ErrorKind::NotModified) => {
                Err(error)
            }
            _ => {
                remove_secrets(exec_root, task);
                Ok(())
            }
        }
    });
    join_all(stops).await.into_iter().collect()
}

fn remove_secrets(exec_root: &Path, task: &str) {
    SecretFiles::new(exec_root.join("swarm").join(task)).remove();
}

/// Returns the id of each task with that of its container.
async fn task_containers(engine: &Engine, with_stopped: bool) -> Result<Vec<(String, String)>> {
    let filters = Filters([("label".to_owned(), vec![TASK_LABEL.to_owned()])].into());
    let mut found = Vec::new();
    for container in engine.list(with_stopped, None, false, &filters).await? {
        let labels = container.labels.unwrap_or_default();
        let Some(task) = labels.get(TASK_LABEL) else {
            continue;
        };
        // A user's container has the label too, if its image was committed from a task.
        let is_tasks = |name: &String| name.rsplit('.').next() == Some(task);
        if container.names.iter().flatten().any(is_tasks) {
            found.push((task.clone(), container.id));
        }
    }
    Ok(found)
}
