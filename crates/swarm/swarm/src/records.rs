//! Facts that SwarmKit's objects have no place for.
//!
//! A record is one of SwarmKit's generic resources, and its entries are that resource's labels. Docker's managers
//! keep it without showing it. A writer keeps the entries that it does not know.

use std::collections::BTreeMap;

use raft_store::{Error, Kind, State};
use swarm_wire::pb;

use crate::pass::Pass;

/// The kind of the resources. It ends with the number of their format.
pub(crate) const KIND: &str = "pontoon-1";

pub type Entries = BTreeMap<String, String>;

pub(crate) const NODE: &str = "node/";
/// An entry of a node's record: the node holds more than the record says.
pub const INCOMPLETE: &str = "incomplete";

/// Names the record of what a node holds. Only its entries about data outlast the node.
pub fn of_node(id: &str) -> String {
    format!("{NODE}{id}")
}

const CHANGES: &str = "changes/";

/// Names the record of a service's latest updates.
pub fn of_changes(service_id: &str) -> String {
    format!("{CHANGES}{service_id}")
}

/// Returns the id of the service, if this is the record of its updates.
pub(crate) fn changed_service(record: &pb::Resource) -> Option<&str> {
    record.annotations.as_ref()?.name.strip_prefix(CHANGES)
}

/// Lists the rest of the name and the entries of each such record.
pub(crate) fn with_prefix<'a>(
    state: &'a State,
    prefix: &str,
) -> impl Iterator<Item = (&'a str, &'a Entries)> {
    let records = state
        .resources
        .values()
        .filter(|resource| resource.kind == KIND);
    records.filter_map(move |record| {
        let annotations = record.annotations.as_ref()?;
        Some((annotations.name.strip_prefix(prefix)?, &annotations.labels))
    })
}

pub(crate) fn find<'a>(state: &'a State, name: &str) -> Option<&'a pb::Resource> {
    let resource = state.resources.get(state.id_of(Kind::Resource, name)?)?;
    (resource.kind == KIND).then_some(resource)
}

pub fn read<'a>(state: &'a State, name: &str) -> Option<&'a Entries> {
    Some(&find(state, name)?.annotations.as_ref()?.labels)
}

pub(crate) fn annotations(name: &str, labels: Entries) -> pb::Annotations {
    pb::Annotations {
        name: name.to_owned(),
        labels,
        ..Default::default()
    }
}

/// Other managers than the leader use `ControlClient::write_record`.
pub(crate) fn write(pass: &mut Pass, name: &str, entries: Entries) -> Result<(), Error> {
    if read(pass.state(), name) == Some(&entries) {
        return Ok(());
    }
    let content = Some(annotations(name, entries));
    if let Some(stored) = find(pass.state(), name).cloned() {
        return pass.update(pb::Resource {
            annotations: content,
            ..stored
        });
    }
    // Docker's managers refuse a resource whose kind is no extension.
    if pass.state().id_of(Kind::Extension, KIND).is_none() {
        pass.tx.create(pb::Extension {
            id: (pass.new_id)(),
            annotations: Some(annotations(KIND, Entries::new())),
            ..Default::default()
        })?;
    }
    pass.tx.create(pb::Resource {
        id: (pass.new_id)(),
        annotations: content,
        kind: KIND.into(),
        ..Default::default()
    })
}

pub(crate) fn remove(pass: &mut Pass, name: &str) -> Result<(), Error> {
    match find(pass.state(), name).map(|resource| resource.id.clone()) {
        Some(id) => pass.tx.remove(Kind::Resource, &id),
        None => Ok(()),
    }
}
