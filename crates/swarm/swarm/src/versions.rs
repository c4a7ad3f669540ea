//! Earlier versions of secrets and configs.
//!
//! Nodes keep a secret's content by its id, so new content needs a new object. That takes the name. The former object stays for
//! the services that have it, named after its id, with its name in the label [`LABEL`].

use std::collections::BTreeSet;

use raft_store::{Change, Error, Kind, Object, State};
use swarm_wire::pb;
use swarm_wire::pb::task_spec::Runtime;

use crate::ext::{ServiceExt as _, TaskExt as _};
use crate::pass::Pass;

pub const LABEL: &str = "pontoon.version-of";

pub fn is_earlier(annotations: Option<&pb::Annotations>) -> bool {
    annotations.is_some_and(|own| own.labels.contains_key(LABEL))
}

/// Returns the name by which services know a secret or config.
pub fn name(annotations: &pb::Annotations) -> &str {
    annotations.labels.get(LABEL).unwrap_or(&annotations.name)
}

pub(crate) fn container(task: Option<&pb::TaskSpec>) -> Option<&pb::ContainerSpec> {
    match task?.runtime.as_ref()? {
        Runtime::Container(container) => Some(container),
        _ => None,
    }
}

/// Lists the ids of a task's secrets and configs.
fn references(task: Option<&pb::TaskSpec>) -> impl Iterator<Item = &str> {
    container(task).into_iter().flat_map(|container| {
        let secrets = container.secrets.iter().map(|secret| &*secret.secret_id);
        secrets.chain(container.configs.iter().map(|config| &*config.config_id))
    })
}

/// Returns the ids of all that a service, its rollback or one of its tasks still needs.
pub(crate) fn needed(state: &State) -> BTreeSet<&str> {
    let services = state.services.values();
    let specs = services.flat_map(|service| service.spec.iter().chain(&service.previous_spec));
    let tasks = state.tasks.values().filter(|task| !task.has_stopped());
    let all = specs
        .map(|spec| spec.task.as_ref())
        .chain(tasks.map(|task| task.spec.as_ref()));
    all.flat_map(references).collect()
}

/// Gives an updated spec the latest versions, if its tasks are replaced anyway.
pub(crate) fn take_latest(state: &State, old: &pb::Service, new: &mut pb::ServiceSpec) {
    if new.task.as_ref() == old.task_spec() {
        return;
    }
    let Some(Runtime::Container(container)) =
        new.task.as_mut().and_then(|task| task.runtime.as_mut())
    else {
        return;
    };
    let update = |kind, name: &str, id: &mut String| {
        if let Some(latest) = state.id_of(kind, name) {
            latest.clone_into(id);
        }
    };
    for secret in &mut container.secrets {
        update(Kind::Secret, &secret.secret_name, &mut secret.secret_id);
    }
    for config in &mut container.configs {
        update(Kind::Config, &config.config_name, &mut config.config_id);
    }
}

/// Deletes the earlier versions that nothing needs.
#[derive(Default)]
pub(crate) struct Upkeep {
    earlier: BTreeSet<(Kind, String)>,
    is_due: bool,
}

impl Upkeep {
    pub fn handle_change(&mut self, change: &Change) {
        let (key, annotations) = match change.object() {
            Object::Secret(secret) => {
                let annotations = secret.spec.as_ref().and_then(|s| s.annotations.as_ref());
                ((Kind::Secret, secret.id.clone()), annotations)
            }
            Object::Config(config) => {
                let annotations = config.spec.as_ref().and_then(|s| s.annotations.as_ref());
                ((Kind::Config, config.id.clone()), annotations)
            }
            Object::Service(_) => {
                self.is_due = true;
                return;
            }
            Object::Task(task) => {
                let is_over = task.has_stopped() || matches!(change, Change::Removed(_));
                let is_earlier = |id: &str| self.earlier.iter().any(|(_, own)| own == id);
                self.is_due |= is_over && references(task.spec.as_ref()).any(is_earlier);
                return;
            }
            _ => return,
        };
        if is_earlier(annotations) && !matches!(change, Change::Removed(_)) {
            self.earlier.insert(key);
            self.is_due = true;
        } else {
            self.earlier.remove(&key);
        }
    }

    pub fn run(&mut self, pass: &mut Pass) -> Result<(), Error> {
        if !std::mem::take(&mut self.is_due) || self.earlier.is_empty() {
            return Ok(());
        }
        let state = pass.state().clone();
        let needed = needed(&state);
        for (kind, id) in &self.earlier {
            if !needed.contains(id.as_str()) && state.get(*kind, id).is_some() {
                pass.tx.remove(*kind, id)?;
            }
        }
        Ok(())
    }
}
