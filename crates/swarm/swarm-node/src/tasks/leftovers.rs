//! Ends the containers of tasks that no agent drives.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use engine::Engine;
use engine_types::{Error, ErrorKind, Filters, Result};
use futures_util::future::try_join_all;
use tracing::warn;

use super::secret_files::SecretFiles;
use crate::data::TASK_LABEL;

const RETRY: Duration = Duration::from_secs(5);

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
/// It waits for them, because their successors may write to the same volumes. They are stopped even if the caller gives up.
pub async fn stop_others(
    engine: &Engine,
    exec_root: &Path,
    known: &BTreeSet<String>,
) -> Result<()> {
    let mut stops = Vec::new();
    for (task, container) in task_containers(engine, false).await? {
        if !known.contains(&task) {
            stops.push(boxed::spawn(stop(
                engine.clone(),
                exec_root.to_owned(),
                task,
                container,
            )));
        }
    }
    try_join_all(stops).await.map_err(Error::system)?;
    Ok(())
}

async fn stop(engine: Engine, exec_root: PathBuf, task: String, container: String) {
    warn!(
        task,
        container, "stopping the container of an unknown task: new tasks wait for that"
    );
    while let Err(error) = engine.stop(&container, None, None).await
        && !matches!(error.kind, ErrorKind::NotFound | ErrorKind::NotModified)
    {
        warn!(task, container, %error, "cannot stop the container of an unknown task: trying again");
        tokio::time::sleep(RETRY).await;
    }
    remove_secrets(&exec_root, &task);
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
        // Any image can give a user's container this label, with any text. The id becomes part of a path.
        let is_id = !task.is_empty() && task.bytes().all(|byte| byte.is_ascii_alphanumeric());
        let suffix = format!(".{task}");
        if is_id
            && container
                .names
                .iter()
                .flatten()
                .any(|name| name.ends_with(&suffix))
        {
            found.push((task.clone(), container.id));
        }
    }
    Ok(found)
}
