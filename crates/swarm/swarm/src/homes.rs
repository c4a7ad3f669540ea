//! The home of a slot is the node on which it has last run, and which has its local volumes.
//!
//! The record `homes/SERVICE` has a node's id for each slot number. It goes by the service's name, because volumes outlast
//! `docker stack rm`.

use std::collections::BTreeSet;

use raft_store::{Error, Kind, State};
use swarm_wire::pb;
use swarm_wire::pb::service_spec::Mode;

use crate::constraint;
use crate::ext::{NodeExt as _, ServiceExt as _, TaskExt as _};
use crate::pass::{Pass, time};
use crate::records::{self, Entries};

/// A service's label, and an entry of [`DEFAULTS`].
pub const LABEL: &str = "pontoon.stay-with-volumes";
pub const DEFAULTS: &str = "defaults";
/// A task's label with the name of the home that its slot has left.
const MOVED_FROM: &str = "pontoon.moved-from";
/// The entries with the service's id, and with the names of the volumes that the homes have.
const SERVICE: &str = "service";
const VOLUMES: &str = "volumes";
/// The number of removed services whose homes are kept.
const MAX_REMOVED: usize = 1000;

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Tie {
    /// The slot goes to another node if its home cannot take it.
    Prefers,
    Stays,
}

pub fn record_name(service: &pb::Service) -> String {
    format!("homes/{}", service.name())
}

/// Returns the id of the service whose homes a record has.
pub(crate) fn service_of(record: &pb::Resource) -> Option<&String> {
    record.annotations.as_ref()?.labels.get(SERVICE)
}

pub(crate) fn is_about_homes(record: &pb::Resource) -> bool {
    service_of(record).is_some()
        || record
            .annotations
            .as_ref()
            .is_some_and(|a| a.name == DEFAULTS)
}

pub fn stays_by_default(state: &State) -> bool {
    let value = records::read(state, DEFAULTS).and_then(|defaults| defaults.get(LABEL));
    value.is_some_and(|value| value == "true")
}

/// Lists the named volumes that keep their data on a task's node for its successor.
fn local_volumes(spec: Option<&pb::TaskSpec>) -> Vec<&str> {
    let Some(pb::task_spec::Runtime::Container(container)) =
        spec.and_then(|spec| spec.runtime.as_ref())
    else {
        return Vec::new();
    };
    let is_local = |driver: &pb::Driver| {
        let kind = driver.options.get("type").map_or("", String::as_str);
        matches!(driver.name.as_str(), "" | "local")
            && !matches!(kind, "nfs" | "nfs4" | "cifs" | "ceph" | "tmpfs")
    };
    let mounts = container.mounts.iter().filter(|mount| {
        let driver = mount
            .volume_options
            .as_ref()
            .and_then(|options| options.driver_config.as_ref());
        mount.r#type() == pb::mount::Type::Volume && driver.is_none_or(is_local)
    });
    mounts
        .map(|mount| mount.source.as_str())
        .filter(|name| {
            !name.is_empty() && !name.contains(".Task.ID") && !name.contains(".Task.Name")
        })
        .collect()
}

/// Whether the task's slot may need a home, as far as the task itself tells.
pub(crate) fn may_have_home(task: &pb::Task) -> bool {
    let annotations = task.service_annotations.as_ref();
    annotations.is_some_and(|a| a.labels.contains_key(LABEL))
        || !local_volumes(task.spec.as_ref()).is_empty()
}

pub(crate) fn tie(state: &State, service: &pb::Service) -> Option<Tie> {
    let spec = service.spec.as_ref()?;
    let Some(Mode::Replicated(mode)) = &spec.mode else {
        return None;
    };
    if let Some(value) = spec.annotations.as_ref()?.labels.get(LABEL) {
        return (value != "false").then_some(Tie::Stays);
    }
    let volumes = local_volumes(spec.task.as_ref());
    if volumes.is_empty() {
        return None;
    }
    if stays_by_default(state) {
        return Some(Tie::Stays);
    }
    let has_own_data = mode.replicas <= 1 || volumes.iter().any(|name| name.contains(".Task.Slot"));
    has_own_data.then_some(Tie::Prefers)
}

/// Returns the service's record, unless that is about other volumes.
fn recorded<'a>(state: &'a State, service: &pb::Service) -> Option<&'a Entries> {
    let entries = records::read(state, &record_name(service))?;
    let former = entries.get(VOLUMES)?;
    let volumes = local_volumes(service.task_spec());
    let applies = former.is_empty()
        || volumes.is_empty()
        || former.split('/').any(|name| volumes.contains(&name));
    applies.then_some(entries)
}

pub(crate) fn slots_with_home(state: &State, service: &pb::Service) -> BTreeSet<u64> {
    recorded(state, service)
        .into_iter()
        .flatten()
        .filter_map(|(key, _)| key.parse().ok())
        .collect()
}

/// Returns the id of the home of a task's slot.
pub(crate) fn home<'a>(state: &'a State, task: &pb::Task) -> Option<(&'a str, Tie)> {
    let service = state.services.get(&task.service_id)?;
    let tie = tie(state, service)?;
    Some((recorded(state, service)?.get(&task.slot.to_string())?, tie))
}

/// Whether the task is not replaced while its node is down, because it may still run there.
pub(crate) fn outlasts_outage(state: &State, task: &pb::Task, node: &pb::Node) -> bool {
    node.availability() != pb::node_spec::Availability::Drain
        && home(state, task) == Some((&node.id, Tie::Stays))
}

/// Records the nodes on which the service's tasks have started.
pub(crate) fn remember(pass: &mut Pass, service: &pb::Service) -> Result<(), Error> {
    let state = pass.state();
    let name = record_name(service);
    if tie(state, service).is_none() {
        return records::remove(pass, &name);
    }
    let mut started = Vec::from_iter(state.service_tasks(&service.id).filter(|task| {
        // A slot that was released from a node that is down must not get it again.
        let is_in_use = || {
            state
                .nodes
                .get(&task.node_id)
                .is_some_and(|node| !node.evicts_tasks() && !node.is_silent())
        };
        task.should_run()
            && (pb::TaskState::Starting..=pb::TaskState::Failed).contains(&task.observed())
            && is_in_use()
    }));
    // Nor does a task count whose successor has yet to start: that slot may have been released too.
    let waiting = state
        .service_tasks(&service.id)
        .filter(|task| task.should_run() && task.observed() < pb::TaskState::Starting);
    let waiting = BTreeSet::from_iter(waiting.map(|task| task.slot));
    started.retain(|task| !waiting.contains(&task.slot));
    let known = recorded(state, service);
    if known.is_none() && started.is_empty() {
        return Ok(());
    }
    started.sort_by_key(|task| task.meta.and_then(|meta| time(&meta.created_at?)));
    let mut entries = known.cloned().unwrap_or_default();
    entries.insert(SERVICE.into(), service.id.clone());
    entries.insert(VOLUMES.into(), local_volumes(service.task_spec()).join("/"));
    entries.extend(
        started
            .iter()
            .map(|task| (task.slot.to_string(), task.node_id.clone())),
    );
    records::write(pass, &name, entries)
}

/// Removes the oldest records of removed services, down to [`MAX_REMOVED`].
pub(crate) fn forget_oldest(pass: &mut Pass) -> Result<(), Error> {
    let state = pass.state().clone();
    let mut removed = Vec::from_iter(state.resources.values());
    removed.retain(|record| service_of(record).is_some_and(|id| !state.services.contains_key(id)));
    removed.sort_by_key(|record| record.meta.and_then(|meta| time(&meta.updated_at?)));
    for record in removed.iter().rev().skip(MAX_REMOVED) {
        pass.tx.remove(Kind::Resource, &record.id)?;
    }
    Ok(())
}

fn node_name<'a>(state: &'a State, id: &'a str) -> &'a str {
    let description = state
        .nodes
        .get(id)
        .and_then(|node| node.description.as_ref());
    description.map_or(id, |description| &description.hostname)
}

/// Marks a task that has just got another node than its home.
pub(crate) fn note_move(state: &State, task: &mut pb::Task) {
    if let Some((home, _)) = home(state, task)
        && home != task.node_id
    {
        let labels = &mut task.annotations.get_or_insert_default().labels;
        labels.insert(MOVED_FROM.into(), node_name(state, home).into());
    }
}

pub fn moved_from(task: &pb::Task) -> Option<&String> {
    task.annotations.as_ref()?.labels.get(MOVED_FROM)
}

pub(crate) fn waiting_text(state: &State, task: &pb::Task, home: &str, obstacle: &str) -> String {
    let service = task.service_annotations.as_ref().map_or("", |a| &a.name);
    format!(
        "waits for its volumes on node {} ({obstacle}); `pontoon swarm release {service}.{}` starts it elsewhere, without them",
        node_name(state, home),
        task.slot
    )
}

/// Whether the task stays with a home that is down, or that has not taken it.
pub fn is_waiting(state: &State, task: &pb::Task) -> bool {
    let is_down = state
        .nodes
        .get(&task.node_id)
        .is_some_and(|node| node.state() == pb::node_status::State::Down);
    task.should_run()
        && (task.observed() == pb::TaskState::Pending || is_down)
        && matches!(home(state, task), Some((_, Tie::Stays)))
}

/// Returns what users have to know about the volumes of a task that has no error.
pub fn remark(state: &State, task: &pb::Task) -> Option<String> {
    let node = state.nodes.get(&task.node_id)?;
    if is_waiting(state, task) {
        return Some(waiting_text(state, task, &node.id, "it is down"));
    }
    moved_from(task).map(|home| format!("moved without its volumes, which are on node {home}"))
}

/// Lists the services that would start without their data if a node failed.
pub fn services_at_risk(state: &State) -> Vec<String> {
    let can_move = |service: &pb::Service| {
        let placement = service.task_spec().and_then(|spec| spec.placement.as_ref());
        let constraints = placement
            .and_then(|placement| constraint::parse(&placement.constraints).ok())
            .unwrap_or_default();
        state
            .nodes
            .values()
            .filter(|node| constraints.iter().all(|c| c.matches(node)))
            .nth(1)
            .is_some()
    };
    state
        .services
        .values()
        .filter(|service| tie(state, service) == Some(Tie::Prefers) && can_move(service))
        .map(|service| service.name().to_owned())
        .collect()
}
