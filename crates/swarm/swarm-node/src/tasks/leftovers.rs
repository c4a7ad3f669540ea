//! Removes the tasks of a node whose agent cannot start, because its files are damaged or locked.

use std::path::Path;

use engine::Engine;
use engine_types::{ErrorKind, Filters, Result};

use super::secret_files::SecretFiles;
use crate::data::TASK_LABEL;

/// Removes their containers and secrets, as the agent does when a node leaves. Their volumes stay.
pub async fn remove(engine: &Engine, exec_root: &Path) -> Result<()> {
    let filters = Filters([("label".to_owned(), vec![TASK_LABEL.to_owned()])].into());
    for container in engine.list(true, None, false, &filters).await? {
        let labels = container.labels.unwrap_or_default();
        let Some(task) = labels.get(TASK_LABEL) else {
            continue;
        };
        // A user's container has the label too, if its image was committed from a task.
        let is_tasks = |name: &String| name.rsplit('.').next() == Some(task);
        if !container.names.iter().flatten().any(is_tasks) {
            continue;
        }
        match engine.remove(&container.id, true, false).await {
            Err(error) if error.kind != ErrorKind::NotFound => return Err(error),
            _ => SecretFiles::new(exec_root.join("swarm").join(task)).remove(),
        }
    }
    Ok(())
}
