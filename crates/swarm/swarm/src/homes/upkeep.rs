//! The leader's changes to the records when nodes are removed or join again, and the services that other changes concern.

use std::collections::BTreeSet;
use std::time::SystemTime;

use raft_store::{Change, Error, Object, State};
use swarm_wire::pb;

use super::moving::{self, MOVE};
use super::restore::RESTORED;
use super::{by_service, image_volumes, move_steps, places, record};
use crate::ext::{NodeExt as _, ServiceExt as _};
use crate::pass::{Pass, time};
use crate::records::{self, Entries};

/// How many removed nodes are remembered for their data.
const MAX_REMOVED: usize = 1000;

#[derive(Default)]
pub(crate) struct Upkeep {
    /// The services that still have a record of 0.5.0.
    imports: BTreeSet<String>,
    /// The places whose copies have changed.
    places: BTreeSet<String>,
    lease_end: Option<SystemTime>,
}

fn name_of(record: &pb::Resource) -> &str {
    record.annotations.as_ref().map_or("", |own| &own.name)
}

fn data_of(record: &pb::Resource) -> BTreeSet<(&str, &String)> {
    let annotations = record.annotations.iter();
    annotations
        .flat_map(|own| record::texts(&own.labels))
        .collect()
}

/// Whether a change of this record may let a task start.
pub(crate) fn is_about_homes(record: &pb::Resource) -> bool {
    let name = name_of(record);
    name.starts_with(records::NODE)
        || name.starts_with(image_volumes::PREFIX)
        || [MOVE, RESTORED].contains(&name)
}

impl Upkeep {
    pub fn handle_change(&mut self, change: &Change) {
        let Object::Resource(record) = change.object() else {
            return;
        };
        self.imports
            .extend(by_service::service_of(record).map(str::to_owned));
        let mut before = BTreeSet::new();
        if let Change::Updated {
            old: Object::Resource(old),
            ..
        } = change
        {
            before = data_of(old);
        }
        let after = data_of(record);
        let changed = before.symmetric_difference(&after);
        self.places
            .extend(changed.map(|(place, _)| (*place).to_owned()));
    }

    /// Returns the ids of the services to reconcile. `nodes` are those that have changed.
    pub fn run(&mut self, pass: &mut Pass, nodes: &BTreeSet<String>) -> Result<Vec<String>, Error> {
        for service in std::mem::take(&mut self.imports) {
            by_service::import(pass, &service)?;
        }
        if !nodes.is_empty() {
            follow_nodes(pass, nodes)?;
        }
        self.lease_end = move_steps::advance(pass)?;
        let state = pass.state();
        let mut services = Vec::new();
        if let Some(own) = moving::Move::of(state)
            && own.phase == moving::Phase::Stopping
        {
            let open = own.open_tasks(state).into_iter();
            services.extend(open.map(|task| task.service_id.clone()));
        }
        let places = std::mem::take(&mut self.places);
        if places.is_empty() {
            return Ok(services);
        }
        let has_folder = places.iter().any(|place| place.starts_with('/'));
        let may_have_changed = |mount: &pb::Mount| {
            let source = &mount.source;
            let is_folder = source.starts_with('/') && !places::is_without_data(source);
            places.contains(source) || source.contains("{{") || has_folder && is_folder
        };
        for service in state.services.values() {
            if places::all_mounts(service.task_spec())
                .iter()
                .any(may_have_changed)
            {
                services.push(service.id.clone());
            }
        }
        Ok(services)
    }

    pub fn next_run(&self) -> Option<SystemTime> {
        self.lease_end
    }

    pub fn forget_service(pass: &mut Pass, id: &str) -> Result<(), Error> {
        records::remove(pass, &format!("{}{id}", image_volumes::PREFIX))
    }
}

fn follow_nodes(pass: &mut Pass, changed: &BTreeSet<String>) -> Result<(), Error> {
    let state = pass.state().clone();
    let mut removed = Vec::new();
    for (id, entries) in record::all(&state) {
        let has_data = record::texts(entries).next().is_some();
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
                record::change(pass, heir, &place, |copy| {
                    copy.generation = former.generation;
                    copy.kind = former.kind;
                    copy.users.extend(former.users);
                    copy.left.extend(former.left);
                })?;
            }
            for (service, slot, _) in image_volumes::all(&state).filter(|(.., node)| *node == id) {
                image_volumes::set(pass, service, slot, Some(heir))?;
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

fn last_change(state: &State, node: &str) -> Option<SystemTime> {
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
