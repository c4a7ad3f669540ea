//! The leader's changes to the records: tasks start, and nodes are removed or join again.

use std::collections::{BTreeMap, BTreeSet};

use raft_store::{Change, Error, Object, State};
use swarm_wire::pb;

use super::record::{self, DataCopy};
use super::spec::is_job;
use super::tie::{DEFAULTS, stays_by_default, tie};
use super::{by_service, places};
use crate::ext::{NodeExt as _, TaskExt as _};
use crate::pass::{Pass, time};
use crate::records::{self, Entries};

/// How many removed nodes are remembered for their data.
const MAX_REMOVED: usize = 1000;

#[derive(Default)]
pub(crate) struct Upkeep {
    /// The services that still have a record of 0.5.0.
    imports: BTreeSet<String>,
    /// The users of copies that have changed.
    users: BTreeSet<record::User>,
    stays_by_default: bool,
}

fn data_of(record: &pb::Resource) -> impl Iterator<Item = (&str, DataCopy)> {
    record
        .annotations
        .iter()
        .flat_map(|a| record::places(&a.labels))
}

pub(crate) fn is_about_homes(record: &pb::Resource) -> bool {
    let name = record.annotations.as_ref().map_or("", |a| &a.name);
    name == DEFAULTS || data_of(record).next().is_some()
}

impl Upkeep {
    pub fn handle_change(&mut self, change: &Change) {
        let Object::Resource(record) = change.object() else {
            return;
        };
        self.imports
            .extend(by_service::service_of(record).map(str::to_owned));
        if let Change::Updated {
            old: Object::Resource(old),
            ..
        } = change
        {
            let now = BTreeMap::from_iter(data_of(record));
            for (place, before) in data_of(old).filter(|(place, copy)| now.get(place) != Some(copy))
            {
                self.users.extend(before.users);
                self.users.extend(
                    now.get(place)
                        .into_iter()
                        .flat_map(|copy| copy.left.clone()),
                );
            }
        }
    }

    /// Returns the ids of the services to reconcile. `nodes` are those that have changed.
    pub fn run(&mut self, pass: &mut Pass, nodes: &BTreeSet<String>) -> Result<Vec<String>, Error> {
        let stays = stays_by_default(pass.state());
        let has_switched = self.stays_by_default != stays;
        self.stays_by_default = stays;
        for service in std::mem::take(&mut self.imports) {
            by_service::import(pass, &service)?;
        }
        if !nodes.is_empty() {
            follow_nodes(pass, nodes)?;
        }
        let state = pass.state();
        let users = std::mem::take(&mut self.users);
        let mut services = Vec::from_iter(users.iter().filter_map(|user| user.service(state)));
        if has_switched {
            services.extend(state.services.values().map(AsRef::as_ref));
        }
        Ok(services.iter().map(|service| service.id.clone()).collect())
    }
}

/// Records the nodes on which the service's tasks have started.
pub(crate) fn remember(pass: &mut Pass, service: &pb::Service) -> Result<(), Error> {
    let state = pass.state().clone();
    let Some(spec) = &service.spec else {
        return Ok(());
    };
    let is_tied = tie(&state, spec).is_some();
    if !is_tied && !is_job(spec) {
        return Ok(());
    }
    let mut tasks = Vec::from_iter(
        state
            .service_tasks(&service.id)
            .filter(|task| task.should_run()),
    );
    tasks.sort_by_key(|task| task.meta.and_then(|meta| time(&meta.created_at?)));
    // Only a slot's newest task counts: the slot may have been released from the node of an older one.
    let newest = BTreeMap::from_iter(tasks.into_iter().map(|task| (places::user(task), task)));
    for (user, task) in newest {
        let node = state.nodes.get(&task.node_id);
        let is_in_use = node.is_some_and(|node| !node.evicts_tasks() && !node.is_silent());
        let has_started =
            (pb::TaskState::Starting..=pb::TaskState::Failed).contains(&task.observed());
        let places = places::written(task);
        let is_recorded = |place: &String| {
            record::copy(&state, &task.node_id, place)
                .is_some_and(|copy| copy.users.contains(&user))
        };
        if !is_in_use || !has_started {
            continue;
        }
        // A job is released for one run. The next one needs the data again.
        for mount in places::sought(&state, task)
            .iter()
            .filter(|_| user.is_job())
        {
            for (node, copy) in record::copies(&state, &mount.place) {
                if copy.left.contains(&user) && copy.has_service() {
                    record::change(pass, node, &mount.place, |copy| {
                        copy.left.retain(|other| *other != user)
                    })?;
                }
            }
        }
        if is_tied && !places.iter().all(is_recorded) {
            record::claim(pass, &user, &places, &task.node_id)?;
        }
    }
    Ok(())
}

fn follow_nodes(pass: &mut Pass, changed: &BTreeSet<String>) -> Result<(), Error> {
    let state = pass.state().clone();
    let mut removed = Vec::new();
    for (id, entries) in record::all(&state) {
        let has_data = record::places(entries).next().is_some();
        match state.nodes.get(id) {
            Some(node) if has_data && changed.contains(id) => {
                let mut entries = entries.clone();
                record::identify(&mut entries, node);
                records::write(pass, &records::of_node(id), entries)?;
            }
            Some(_) => {}
            None if has_data => removed.push((id, entries)),
            None => records::remove(pass, &records::of_node(id))?,
        }
    }
    removed.sort_by_cached_key(|(id, _)| last_change(&state, id));
    for (age, (id, entries)) in removed.into_iter().rev().enumerate() {
        let name = records::of_node(id);
        if let Some(heir) = heir(&state, changed, id, entries) {
            for (place, former) in record::places(entries) {
                record::change(pass, heir, place, |copy| {
                    copy.users.extend(former.users);
                    copy.left.extend(former.left);
                })?;
            }
            records::remove(pass, &name)?;
        } else if age >= MAX_REMOVED {
            records::remove(pass, &name)?;
        } else if changed.contains(id) {
            let mut entries = entries.clone();
            entries.retain(|key, _| key.starts_with(record::DATA) || !key.contains('/'));
            records::write(pass, &name, entries)?;
        }
    }
    Ok(())
}

fn last_change(state: &State, node: &str) -> Option<std::time::SystemTime> {
    time(
        &records::find(state, &records::of_node(node))?
            .meta?
            .updated_at?,
    )
}

/// Finds the node as which a removed one has joined again.
fn heir<'a>(
    state: &'a State,
    changed: &BTreeSet<String>,
    id: &str,
    entries: &Entries,
) -> Option<&'a str> {
    let mut nodes = Vec::from_iter(changed.iter().filter_map(|id| state.nodes.get(id)));
    if changed.contains(id) {
        nodes = state.nodes.values().collect();
    }
    let heir = nodes
        .into_iter()
        .find(|node| !node.is_silent() && record::is_same_host(entries, node));
    heir.map(|node| node.id.as_str())
}
