//! Holds back the tasks of a volume that was gone, until its restore has ended.
//!
//! The ledger has the names of these volumes, so that the wait outlasts the task that has noticed the loss, and the daemon.

use engine::Engine;
use engine_types::container::Summary;
use engine_types::{Error, Filters, Result};
use swarm::homes::{self, Mounted};
use swarm_wire::pb;

use super::context::NodeContext;
use crate::data::{self, Storage, TASK_LABEL, within_deadline};

const ADVICE: &str = "scale the replicated services that write to it to 0, restore it there, and scale them up again; \
                      without a restore, they then start without its data";

/// Fails with the reason if the task has to wait. `gone` are those of its `volumes` that it needs and does not find.
pub async fn check(
    context: &NodeContext,
    task: &pb::Task,
    mut volumes: Vec<(Mounted, String)>,
    mut gone: Vec<String>,
) -> Result<()> {
    if volumes.is_empty() {
        return Ok(());
    }
    let expected = homes::expected_volumes(task);
    let first_gone = gone.first().cloned();
    // A reader also misses a volume that its service has yet to create.
    gone.retain(|name| expected.contains(&&**name));
    let ledger = &context.ledger;
    let entries = ledger.change(|entries| entries.lost_volumes.extend(gone));
    let lost = entries.await?.lost_volumes;
    if let Some(name) = first_gone {
        let advice = if expected.contains(&&*name) {
            ADVICE.to_owned()
        } else {
            format!(
                "the task starts when a service, a restore or `docker volume create {name}` has created it there"
            )
        };
        return Err(Error::unavailable(format!(
            "volume {name} is gone from this node: {advice}"
        )));
    }

    volumes.retain(|(_, name)| lost.contains(name));
    let mut settled = Vec::new();
    for (mount, name) in volumes {
        // This comes first, because a restore's container exists before its first file does.
        let is_empty = within_deadline(is_empty(&context.engine, &name)).await?;
        if let Some(container) = writer(&context.engine, &name).await? {
            return Err(Error::unavailable(format!(
                "volume {name} is being restored: the task starts when container {container} is removed"
            )));
        }
        if is_empty && expected.contains(&&*name) {
            return Err(Error::unavailable(format!(
                "volume {name} was gone from this node, and is still empty: {ADVICE}"
            )));
        }
        // A reader, a job or a global task cannot give up the data of a replicated service.
        let is_replica = task.slot != 0 && task.job_iteration.is_none();
        if !is_empty || is_replica && !mount.is_read_only {
            settled.push(name);
        }
    }
    if settled.is_empty() {
        return Ok(());
    }
    let forgotten =
        ledger.change(move |entries| entries.lost_volumes.retain(|name| !settled.contains(name)));
    forgotten.await.map(drop)
}

/// Any container that mounts a volume creates it, so its existence proves no restore. Only files in a directory can be seen from here.
async fn is_empty(engine: &Engine, volume: &str) -> Result<bool> {
    match data::locate(engine, volume).await? {
        Storage::Missing => Ok(true),
        Storage::Volume(path) | Storage::Folder(path) => data::is_vacant(&path).await,
        Storage::Share | Storage::Device | Storage::Plugin => Ok(false),
    }
}

/// Names a user's container that can write to the volume. It need not run, because `docker cp` writes through it.
async fn writer(engine: &Engine, volume: &str) -> Result<Option<String>> {
    let filters = Filters([("volume".to_owned(), vec![volume.to_owned()])].into());
    let can_write = |user: &Summary| {
        let labels = user.labels.as_ref();
        let is_task = labels.is_some_and(|labels| labels.contains_key(TASK_LABEL));
        let mut mounts = user.mounts.iter().flatten();
        !is_task && mounts.any(|mount| mount.name == volume && mount.rw)
    };
    let users = engine.list(true, None, false, &filters).await?;
    Ok(users.into_iter().find(can_write).map(|user| {
        let name = user.names.into_iter().flatten().next();
        name.unwrap_or(user.id).trim_start_matches('/').to_owned()
    }))
}
