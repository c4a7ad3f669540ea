//! Migrates the stored records of 0.5.0. `homes/SERVICE` has a node's id for each slot number.

use raft_store::{Error, State};
use swarm_wire::pb;

use super::choice::slots_with_data;
use super::places::{self, Place};
use super::record::{self, User};
use crate::ext::ServiceExt as _;
use crate::pass::Pass;
use crate::records::{self, Entries};

const PREFIX: &str = "homes/";
/// The entries with the service's id, and with the names of its volumes.
const SERVICE: &str = "service";
const VOLUMES: &str = "volumes";

pub(super) fn service_of(record: &pb::Resource) -> Option<&str> {
    record.annotations.as_ref()?.name.strip_prefix(PREFIX)
}

/// Moves what a service's record says into the records of the nodes.
pub(super) fn import(pass: &mut Pass, name: &str) -> Result<(), Error> {
    let state = pass.state().clone();
    let record_name = format!("{PREFIX}{name}");
    let Some(entries) = records::read(&state, &record_name) else {
        return Ok(());
    };
    let service = described_service(&state, name, entries);
    let user = |slot| User {
        service: name.to_owned(),
        slot,
    };
    let written = |slot| places::written(&places::task_of(&service, slot));
    let known = slots_with_data(&state, &service);
    for (slot, node) in &known {
        if !entries.contains_key(&slot.to_string()) {
            for place in written(*slot) {
                record::leave(pass, &user(*slot), &place, node)?;
            }
        }
    }
    for (key, node) in entries {
        let Ok(slot) = key.parse() else { continue };
        let places = written(slot);
        // The record of a removed service stays as it was, also when another name has taken its data over.
        let is_taken_over = |place: &Place| {
            let copy = record::copy(&state, node, place);
            user(slot).service(&state).is_none()
                && copy.is_some_and(|copy| !copy.left.contains(&user(slot)))
        };
        if known.get(&slot) != Some(node) && !places.iter().all(is_taken_over) {
            for place in &places {
                record::claim(pass, &user(slot), place, node)?;
            }
        }
    }
    records::remove(pass, &record_name)
}

/// Returns the service, or a stand-in with the record's volumes if it was removed or has other volumes now.
fn described_service(state: &State, name: &str, entries: &Entries) -> pb::Service {
    let former = entries.get(VOLUMES).map_or("", String::as_str);
    let former = Vec::from_iter(former.split_terminator('/'));
    let user = User {
        service: name.to_owned(),
        slot: 1,
    };
    if let Some(service) = user.service(state) {
        let mounts = places::all_mounts(service.task_spec()).iter();
        let volumes = mounts.filter(|mount| mount.r#type() == pb::mount::Type::Volume);
        let volumes = Vec::from_iter(volumes.map(|mount| mount.source.as_str()));
        if former.is_empty() || volumes.is_empty() || volumes.iter().any(|own| former.contains(own))
        {
            return service.clone();
        }
    }
    let mounts = former.iter().map(|source| pb::Mount {
        r#type: pb::mount::Type::Volume.into(),
        source: (*source).to_owned(),
        ..Default::default()
    });
    let container = pb::ContainerSpec {
        mounts: mounts.collect(),
        ..Default::default()
    };
    let label = Entries::from([(super::spec::LABEL.into(), "true".into())]);
    let mut spec = pb::ServiceSpec {
        annotations: Some(records::annotations(name, label)),
        ..Default::default()
    };
    spec.task.get_or_insert_default().runtime = Some(pb::task_spec::Runtime::Container(container));
    pb::Service {
        id: entries.get(SERVICE).cloned().unwrap_or_default(),
        spec: Some(spec),
        ..Default::default()
    }
}
