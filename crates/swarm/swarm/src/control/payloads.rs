//! Creates, updates and removes secrets and configs.

use std::sync::Arc;

use raft_store::{Kind, State};
use swarm_wire::pb;
use swarm_wire::pb::task_spec::Runtime;
use tonic::Status;

use super::refusal::Refusal;
use super::{Control, names};
use crate::ext::ServiceExt;
use crate::id::new_id;
use crate::template::check_payload;
use crate::versions;

/// Docker's size limits: the data must be smaller.
const SECRET_LIMIT: usize = 500 * 1024;
const CONFIG_LIMIT: usize = 1000 * 1024;

macro_rules! operations {
    ($kind:ident, $spec:ident, $word:literal, $objects:ident, $id:ident, $name:ident, $check:path,
     $create:ident, $update:ident, $remove:ident) => {
        impl Control {
            pub async fn $create(&self, spec: pb::$spec) -> Result<Arc<pb::$kind>, Status> {
                names::check_payload(spec.annotations.as_ref())?;
                check_labels(spec.annotations.as_ref())?;
                $check(&spec)?;
                let id = new_id();
                self.update(|tx| {
                    let name = spec.annotations.as_ref().map_or("", |a| &a.name);
                    let object = pb::$kind {
                        id: id.clone(),
                        spec: Some(spec.clone()),
                        ..Default::default()
                    };
                    let taken = format!("{} {name} already exists", $word);
                    tx.create(object)
                        .map_err(|error| Refusal::name_taken(error, taken))
                })
                .await?;
                let object = self.view().$objects.get(&id).cloned();
                object.ok_or_else(|| unknown($word, &id).into())
            }

            /// Updates the labels and the content. New content for one that is in use becomes a new [version](versions).
            pub async fn $update(
                &self,
                id: &str,
                version: u64,
                spec: pb::$spec,
            ) -> Result<Arc<pb::$kind>, Status> {
                check_labels(spec.annotations.as_ref())?;
                let latest = self.update(|tx| {
                    let object = tx.state().$objects.get(id);
                    let mut object = pb::$kind::clone(object.ok_or_else(|| unknown($word, id))?);
                    object.meta.get_or_insert_default().version =
                        Some(pb::Version { index: version });
                    let old = object.spec.get_or_insert_default();
                    let annotations = old.annotations.get_or_insert_default();
                    let name = annotations.name.clone();
                    if versions::is_earlier(Some(annotations)) {
                        return Err(Refusal::invalid(format!(
                            "{} {id} is an earlier version of {}: update that",
                            $word,
                            versions::name(annotations)
                        )));
                    }
                    if spec.annotations.as_ref().is_none_or(|new| new.name != name) {
                        return Err(Refusal::invalid(
                            "only updates to Labels and Data are allowed",
                        ));
                    }
                    let mut new = spec.clone();
                    if spec.data.is_empty() || spec.data == old.data {
                        new = old.clone();
                        new.annotations.clone_from(&spec.annotations);
                    } else {
                        $check(&new)?;
                    }
                    if new.data == old.data || !versions::needed(tx.state()).contains(id) {
                        *old = new;
                        tx.update(object)?;
                        return Ok(id.to_owned());
                    }
                    old.annotations = Some(pb::Annotations {
                        name: id.to_owned(),
                        labels: [(versions::LABEL.to_owned(), name)].into(),
                        ..Default::default()
                    });
                    tx.update(object)?;
                    let latest = new_id();
                    tx.create(pb::$kind {
                        id: latest.clone(),
                        spec: Some(new),
                        ..Default::default()
                    })?;
                    Ok(latest)
                });
                let latest = latest.await?;
                let object = self.view().$objects.get(&latest).cloned();
                object.ok_or_else(|| unknown($word, id).into())
            }

            pub async fn $remove(&self, id: &str) -> Result<(), Status> {
                self.update(|tx| {
                    let state = tx.state();
                    let Some(object) = state.$objects.get(id) else {
                        return Err(Refusal::not_found(format!("could not find {} {id}", $word)));
                    };
                    let spec = object.spec.as_ref();
                    let name = spec
                        .and_then(|spec| spec.annotations.as_ref())
                        .map_or("", |a| &a.name);
                    // A service with an earlier version takes this one at its next update.
                    let refers = |c: &pb::ContainerSpec| {
                        c.$objects.iter().any(|r| r.$id == id || r.$name == name)
                    };
                    check_unused($word, name, &users(state, refers))?;
                    Ok(tx.remove(Kind::$kind, id)?)
                })
                .await
            }
        }
    };
}

operations!(
    Secret,
    SecretSpec,
    "secret",
    secrets,
    secret_id,
    secret_name,
    check_secret,
    create_secret,
    update_secret,
    remove_secret
);
operations!(
    Config,
    ConfigSpec,
    "config",
    configs,
    config_id,
    config_name,
    check_config,
    create_config,
    update_config,
    remove_config
);

fn check_labels(annotations: Option<&pb::Annotations>) -> Result<(), Refusal> {
    if versions::is_earlier(annotations) {
        let label = versions::LABEL;
        return Err(Refusal::invalid(format!(
            "only Pontoon sets the label {label}"
        )));
    }
    Ok(())
}

fn check_secret(spec: &pb::SecretSpec) -> Result<(), Refusal> {
    match &spec.driver {
        Some(driver) if driver.name.is_empty() => {
            Err(Refusal::invalid("secret driver must have a name"))
        }
        Some(driver) => Err(Refusal::unimplemented(format!(
            "secret driver {} is not supported",
            driver.name
        ))),
        None => check_data("secret", &spec.data, SECRET_LIMIT, spec.templating.as_ref()),
    }
}

fn check_config(spec: &pb::ConfigSpec) -> Result<(), Refusal> {
    check_data("config", &spec.data, CONFIG_LIMIT, spec.templating.as_ref())
}

fn check_data(
    word: &str,
    data: &[u8],
    limit: usize,
    templating: Option<&pb::Driver>,
) -> Result<(), Refusal> {
    match (1..limit).contains(&data.len()) {
        true => check_payload(templating, data).map_err(Refusal::invalid),
        false => Err(Refusal::invalid(format!(
            "{word} data must be larger than 0 and less than {limit} bytes"
        ))),
    }
}

fn unknown(word: &str, id: &str) -> Refusal {
    Refusal::not_found(format!("{word} {id} not found"))
}

/// Returns the names of the services whose containers refer to a secret or config.
fn users(state: &State, refers: impl Fn(&pb::ContainerSpec) -> bool) -> Vec<&str> {
    let uses = |service: &&Arc<pb::Service>| match service
        .task_spec()
        .and_then(|task| task.runtime.as_ref())
    {
        Some(Runtime::Container(container)) => refers(container),
        _ => false,
    };
    state
        .services
        .values()
        .filter(uses)
        .map(|service| service.name())
        .collect()
}

fn check_unused(word: &str, name: &str, users: &[&str]) -> Result<(), Refusal> {
    let plural = if users.len() == 1 { "" } else { "s" };
    match users.is_empty() {
        true => Ok(()),
        false => Err(Refusal::invalid(format!(
            "{word} '{name}' is in use by the following service{plural}: {}",
            users.join(", ")
        ))),
    }
}
