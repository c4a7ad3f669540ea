//! Remembers the build from which a service was rolled back, because the next update forgets its spec.
//!
//! The record `rolled-back/SERVICE-ID` has the former pin, as it was in the label.

use raft_store::{Error, State};
use swarm_wire::pb;
use swarm_wire::pb::update_status::UpdateState;

use super::{LABEL, Pin};
use crate::ext::ServiceExt as _;
use crate::pass::Pass;
use crate::records;

fn record_name(service_id: &str) -> String {
    format!("rolled-back/{service_id}")
}

/// Returns the service's last deployed build, if it has gone back to an earlier one.
pub fn rolled_back(state: &State, service: &pb::Service) -> Option<Pin> {
    let record = records::read(state, &record_name(&service.id));
    let mut pins = Vec::from_iter(record.and_then(|entries| Pin::parse(entries.get(LABEL)?)));
    let own = Pin::of(service.task_spec());
    let is_rollback = service.update_status.as_ref().is_some_and(|status| {
        !matches!(
            status.state(),
            UpdateState::Updating | UpdateState::Paused | UpdateState::Completed
        )
    });
    if own.is_some() || is_rollback {
        pins.extend(
            service
                .previous_spec
                .as_ref()
                .and_then(|spec| Pin::of(spec.task.as_ref())),
        );
    }
    // An automatic rollback keeps no previous spec.
    if is_rollback {
        let tasks = state.service_tasks(&service.id);
        pins.extend(tasks.filter_map(|task| Pin::of(task.spec.as_ref())));
    }
    let last = pins.into_iter().max_by_key(|pin| pin.time)?;
    own.is_none_or(|own| own.time < last.time && own.id != last.id)
        .then_some(last)
}

pub(crate) fn remember_rollback(pass: &mut Pass, service: &pb::Service) -> Result<(), Error> {
    match rolled_back(pass.state(), service) {
        Some(pin) => records::write(
            pass,
            &record_name(&service.id),
            [(LABEL.into(), pin.to_string())].into(),
        ),
        None => forget_builds(pass, &service.id),
    }
}

pub(crate) fn forget_builds(pass: &mut Pass, service_id: &str) -> Result<(), Error> {
    records::remove(pass, &record_name(service_id))
}
