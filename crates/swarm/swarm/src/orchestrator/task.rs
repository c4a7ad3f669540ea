//! Creates tasks, and checks whether they match their service's spec.

use std::collections::BTreeSet;

use raft_store::{Error, State};
use swarm_wire::pb;

use crate::constraint;
use crate::ext::{ServiceExt, TaskExt};
use crate::homes;
use crate::images::image_of;
use crate::labels::ROLLBACK_IMAGE;
use crate::pass::Pass;

/// Creates a task in a slot, or on a node for a global service. Returns its id.
pub fn create(
    pass: &mut Pass,
    service: &pb::Service,
    (slot, node): (u64, &str),
    desired: pb::TaskState,
) -> Result<String, Error> {
    let id = (pass.new_id)();
    let spec = service.task_spec().cloned().unwrap_or_default();
    let cluster = pass.state().clusters.values().next();
    let defaults = cluster.and_then(|cluster| cluster.spec.as_ref()?.task_defaults.as_ref());
    let log_driver = spec.log_driver.clone();
    let log_driver =
        log_driver.or_else(|| defaults.and_then(|defaults| defaults.log_driver.clone()));
    let mut task = pb::Task {
        id: id.clone(),
        spec: Some(spec),
        spec_version: service.spec_version,
        service_id: service.id.clone(),
        service_annotations: service
            .spec
            .as_ref()
            .and_then(|spec| spec.annotations.clone()),
        slot,
        node_id: node.to_owned(),
        status: Some(pass.status(pb::TaskState::New, "created")),
        desired_state: desired.into(),
        endpoint: Some(pb::Endpoint {
            spec: service.endpoint_spec().cloned(),
            ..Default::default()
        }),
        log_driver,
        job_iteration: service.job_status.and_then(|status| status.job_iteration),
        ..Default::default()
    };
    let previous = service.previous_spec.as_ref();
    if let Some(image) = image_of(previous.and_then(|spec| spec.task.as_ref()))
        && Some(&image) != image_of(task.spec.as_ref()).as_ref()
    {
        let labels = &mut task.annotations.get_or_insert_default().labels;
        labels.insert(ROLLBACK_IMAGE.into(), image);
    }
    homes::expect_volumes(pass.state(), service, &mut task);
    pass.tx.create(task)?;
    Ok(id)
}

/// Whether the task has to be replaced because its service's spec has changed.
///
/// It can stay if only the placement has changed and its node still matches, or if only the registry credentials have changed and
/// its image is pulled.
pub fn is_dirty(state: &State, service: &pb::Service, task: &pb::Task) -> bool {
    if task.spec_version.is_some() && task.spec_version == service.spec_version {
        return false;
    }
    let annotations = service.spec.as_ref().and_then(|s| s.annotations.as_ref());
    if !network_labels(annotations).eq(network_labels(task.service_annotations.as_ref())) {
        return true;
    }
    let (Some(mut desired), Some(actual)) = (service.task_spec().cloned(), task.spec.as_ref())
    else {
        return true;
    };
    if desired.placement != actual.placement {
        let placement = std::mem::replace(&mut desired.placement, actual.placement.clone());
        if desired == *actual && node_matches(state, task, placement.as_ref()) {
            return false;
        }
        desired.placement = placement;
    }
    let has_image = (pb::TaskState::Ready..=pb::TaskState::Running).contains(&task.observed());
    if let (
        true,
        Some(pb::task_spec::Runtime::Container(new)),
        Some(pb::task_spec::Runtime::Container(old)),
    ) = (
        has_image && task.should_run(),
        &mut desired.runtime,
        &actual.runtime,
    ) {
        new.pull_options.clone_from(&old.pull_options);
    }
    let endpoint = task.endpoint.as_ref();
    desired != *actual
        || endpoint.is_some_and(|endpoint| endpoint.spec.as_ref() != service.endpoint_spec())
}

/// Returns the service labels that configure how its tasks are reached. Nodes read them from the task, which has a copy from when
/// it was created.
fn network_labels(
    annotations: Option<&pb::Annotations>,
) -> impl Iterator<Item = (&String, &String)> {
    let labels = annotations.into_iter().flat_map(|a| &a.labels);
    labels.filter(|(key, _)| needs_new_task(key))
}

fn needs_new_task(label: &str) -> bool {
    label.starts_with("pontoon.")
        && ![homes::LABEL, homes::WRITERS].contains(&label)
        && !label.starts_with("pontoon.allow")
        && !label.starts_with("pontoon.policy")
}

/// Copies a service's other labels into its tasks that have not ended. So nodes apply changed policies to running tasks, and
/// learn the `contested` names of their stack.
pub fn update_labels(
    pass: &mut Pass,
    service: &pb::Service,
    contested: &BTreeSet<&str>,
) -> Result<(), Error> {
    fn live(annotations: Option<&pb::Annotations>) -> impl Iterator<Item = (&String, &String)> {
        annotations
            .into_iter()
            .flat_map(|a| &a.labels)
            .filter(|(key, _)| !needs_new_task(key))
    }
    let mut wanted = service.spec.as_ref().and_then(|s| s.annotations.clone());
    if let Some(wanted) = &mut wanted
        && !contested.is_empty()
    {
        let names = Vec::from_iter(contested.iter().copied()).join(",");
        wanted.labels.insert(policy::STACK_NAMES.into(), names);
    }
    let wanted = wanted.as_ref();
    let tasks = pass
        .state()
        .service_tasks(&service.id)
        .filter(|task| !task.ended());
    let outdated = tasks.filter(|task| !live(task.service_annotations.as_ref()).eq(live(wanted)));
    for id in Vec::from_iter(outdated.map(|task| task.id.clone())) {
        if pass.is_full() {
            break;
        }
        pass.change_task(&id, |task| {
            let labels = &mut task.service_annotations.get_or_insert_default().labels;
            labels.retain(|key, _| needs_new_task(key));
            labels.extend(live(wanted).map(|(key, value)| (key.clone(), value.clone())));
        })?;
    }
    Ok(())
}

fn node_matches(state: &State, task: &pb::Task, placement: Option<&pb::Placement>) -> bool {
    let constraints = placement.map_or(&[][..], |placement| &placement.constraints);
    let constraints = constraint::parse(constraints).unwrap_or_default();
    let node = state.nodes.get(&task.node_id);
    node.is_some_and(|node| {
        constraints
            .iter()
            .all(|constraint| constraint.matches(node))
    })
}
