//! Finds the container of a task, on whichever node it is. None of this needs a quorum.

use std::collections::BTreeSet;
use std::sync::Arc;

use engine_types::{Error, Result, swarm as api};
use raft_store::State;
use swarm_wire::pb;

use super::lookup::{Named as _, find};
use crate::convert;
use crate::node::Cluster;

/// The length of ids in listings. A shorter prefix of a task's id could be an ordinary word.
const SHORT_ID: usize = 12;

pub struct TaskContainer {
    pub node_id: String,
    /// The container's name on its node.
    pub name: String,
    /// The task, if the reference also names it as an object: by its id or its full name.
    task: Option<api::Task>,
}

impl TaskContainer {
    /// Returns the task that `docker inspect` shows together with its container. Fails for a task's
    /// id, because the command asks for a container first, and has to go on to the task alone.
    pub fn inspected_task(&self, reference: &str) -> Result<Option<&api::Task>> {
        let task = self.task.as_ref();
        if task.is_some_and(|task| task.id.starts_with(reference)) {
            return Err(Error::not_found(format!(
                "No such container: {reference}: that is a task, whose container is {}",
                self.name
            )));
        }
        Ok(task)
    }

    fn of(task: &pb::Task) -> Self {
        Self {
            node_id: task.node_id.clone(),
            name: swarm::task_name(task),
            task: None,
        }
    }
}

impl Cluster {
    /// Finds a task by its name (`web.2`, or `web.NODE` of a global service), its full name, its id
    /// or its container's id. Returns `None` on a node that is no manager.
    pub fn task_container(&self, reference: &str) -> Result<Option<TaskContainer>> {
        let Ok(manager) = self.manager() else {
            return Ok(None);
        };
        let view = manager.view();
        if let Some(task) = in_slot(&view, reference)? {
            return Ok(Some(TaskContainer::of(task)));
        }
        if reference.len() < SHORT_ID {
            return Ok(None);
        }
        let names_task = |task: &pb::Task| {
            task.id.starts_with(reference)
                || reference.ends_with(&task.id) && task.name() == reference
        };
        let tasks = view
            .tasks
            .values()
            .filter(|task| !container_id(task).is_empty());
        let mut found =
            tasks.filter(|task| names_task(task) || container_id(task).starts_with(reference));
        let Some(task) = found.next() else {
            return Ok(None);
        };
        if found.next().is_some() {
            return Err(Error::invalid(format!(
                "several tasks have an id that begins with {reference}"
            )));
        }
        Ok(Some(TaskContainer {
            task: names_task(task).then(|| convert::task_json(task)),
            ..TaskContainer::of(task)
        }))
    }

    /// Returns the running tasks of a service, always in the same order, or the one that `reference`
    /// names.
    pub fn running_containers(&self, reference: &str) -> Result<Vec<TaskContainer>> {
        if let Some(container) = self.task_container(reference)? {
            return Ok(vec![container]);
        }
        let view = self.manager()?.view();
        let service = find(&view.services, reference)?;
        let mut tasks = Vec::from_iter(view.service_tasks(&service.id).filter(|task| runs(task)));
        tasks.sort_by_key(|task| (task.desired_state, task.slot));
        Ok(tasks
            .into_iter()
            .map(|task| TaskContainer::of(task))
            .collect())
    }
}

/// Returns the task that runs in a slot, or else the last one that has run there.
fn in_slot<'a>(view: &'a State, reference: &str) -> Result<Option<&'a Arc<pb::Task>>> {
    let Some((service, slot)) = reference.split_once('.') else {
        return Ok(None);
    };
    let Some(service) = view.services.values().find(|s| s.name() == service) else {
        return Ok(None);
    };
    let is_in_slot = |task: &pb::Task| {
        if task.slot != 0 {
            return task.slot.to_string() == slot;
        }
        let node = view.nodes.get(&task.node_id);
        task.node_id == slot || node.is_some_and(|node| node.name() == slot)
    };
    let tasks = view.service_tasks(&service.id);
    let tasks =
        Vec::from_iter(tasks.filter(|task| is_in_slot(task) && !container_id(task).is_empty()));
    let is_current =
        |task: &pb::Task| runs(task) && task.desired_state() <= pb::TaskState::Complete;
    let global = tasks
        .iter()
        .filter(|task| task.slot == 0 && is_current(task));
    if BTreeSet::from_iter(global.map(|task| &task.node_id)).len() > 1 {
        return Err(Error::invalid(format!(
            "several nodes have the host name {slot}: use the node's id"
        )));
    }
    Ok(tasks.into_iter().max_by_key(|task| {
        let created = task.meta.as_ref().and_then(|meta| meta.created_at);
        let has_started = state(task) >= pb::TaskState::Starting;
        (
            is_current(task),
            has_started,
            created.map(|time| (time.seconds, time.nanos)),
        )
    }))
}

fn state(task: &pb::Task) -> pb::TaskState {
    task.status.as_ref().map_or_default(pb::TaskStatus::state)
}

fn runs(task: &pb::Task) -> bool {
    state(task) == pb::TaskState::Running
}

fn container_id(task: &pb::Task) -> &str {
    match task
        .status
        .as_ref()
        .and_then(|status| status.runtime_status.as_ref())
    {
        Some(pb::task_status::RuntimeStatus::Container(status)) => &status.container_id,
        None => "",
    }
}
