//! Decides whether a service's image is pinned by its id, and when the pin moves to a new build.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use engine::toolkit::ImageStore;
use engine::toolkit::syntax::Reference;
use engine_types::Result;
use futures_util::future::join_all;
use raft_store::State;
use swarm::images::{LABEL, Pin};
use swarm_wire::pb;
use swarm_wire::pb::task_spec::Runtime;

use super::images::runs;
use crate::node::Cluster;

/// With this value of the label, each node runs its own image of the name.
const UNPINNED: &str = "local";
/// How long a node may take to say whether it has an image.
const NODE_TIMEOUT: Duration = Duration::from_secs(2);

impl Cluster {
    /// Sets, keeps or removes the pin in a new `spec` for the service `old`. Returns a warning.
    /// `is_redeploy`: the request asks for the latest build, even of the same name.
    pub(super) async fn pin_image(
        &self,
        spec: &mut pb::ServiceSpec,
        old: Option<&pb::Service>,
        is_redeploy: bool,
    ) -> Result<Option<String>> {
        let Some(pb::TaskSpec {
            runtime: Some(Runtime::Container(container)),
            force_update,
            ..
        }) = &mut spec.task
        else {
            return Ok(None);
        };
        // The leader refuses an invalid name, in Docker's words.
        let Ok(reference) = Reference::parse(&container.image) else {
            return Ok(None);
        };
        let store = ImageStore::new(&self.node.engine);
        let old_task = old.and_then(|old| old.spec.as_ref()?.task.as_ref());
        let sent = Pin::of_container(container);
        // A client that sends another pin rolls the service back by itself.
        let is_chosen = old.is_some() && sent.is_some() && sent != Pin::of(old_task);
        if is_chosen
            || container
                .labels
                .get(LABEL)
                .is_some_and(|value| value == UNPINNED)
        {
            return Ok(None);
        }
        container.labels.remove(LABEL);
        let old_task = old_task.filter(|task| has_image(task, &reference));
        let overridden = || {
            format!(
                "the registry's image {} runs, not the build of that name on this manager: push that, or give it another name",
                reference.tagged()
            )
        };
        if reference.digest.is_some() {
            let is_deploy = old_task.is_none() || is_redeploy;
            let has_build = reference.tag.is_some()
                && store
                    .describe(&reference.tagged())
                    .is_ok_and(|local| !local.is_published);
            return Ok((is_deploy && has_build).then(overridden));
        }

        let view = self.manager()?.view();
        let name = container.image.clone();
        let is_forced = old_task.is_none_or(|task| task.force_update != *force_update);
        let mut pin = Pin::of(old_task);
        let is_deploy = is_forced || is_redeploy;
        // An image that got its name before this time is no new build.
        let since = match (&pin, old) {
            (Some(pin), _) => Some(pin.time),
            (None, Some(old)) if old_task.is_some() => oldest_running_task(&view, old),
            _ => None,
        };
        let local = store.describe(&name).ok();
        let new_build = local.as_ref().filter(|local| {
            let is_pinned = pin.as_ref().is_some_and(|pin| pin.id == local.id);
            !is_pinned && since.is_none_or(|since| local.tagged > since)
        });
        let mut warning = None;
        if is_deploy {
            let former = pin.clone();
            if let Some(build) = new_build {
                pin = (!build.is_published).then(|| Pin {
                    name: name.clone(),
                    id: build.id.clone(),
                    architecture: build.architecture.clone(),
                    time: milliseconds(SystemTime::now()),
                });
            } else if local.is_none() && old_task.is_none() {
                pin = newest_pin(&view, &reference);
            }
            let auth = container.pull_options.as_ref();
            let auth = auth.map_or("", |options| &options.registry_auth);
            let mut is_in_registry = None;
            if pin.is_some() && !local.is_some_and(|local| local.is_by_id) {
                is_in_registry = store.is_in_registry(&name, auth).await;
            }
            if is_in_registry == Some(true) {
                return Ok(Some(overridden()));
            }
            // An outage or an expired password looks like a name that no registry has.
            if is_in_registry == Some(false)
                && former.is_none()
                && let Some(released) = image_by_digest(&view, old, &reference)
            {
                let warning = format!(
                    "the registry does not offer {name} now, so {released} runs: to run the build on this manager, give it another name"
                );
                container.image = released;
                return Ok(Some(warning));
            }
            let may_be_pulled =
                former.is_none() && since.is_some() && reference.repository.contains('/');
            if is_in_registry == Some(false) && may_be_pulled && !is_forced {
                return Ok(Some(newer(&name)));
            }
            if let Some(new) = &pin
                && pin != former
            {
                if self.has_other_architectures(&view, new).await {
                    pin = None;
                } else if is_in_registry == Some(false) {
                    warning = Some(format!(
                        "image {name} is pinned to {:.19}: nodes with Pontoon 0.4.0 or later get it from the managers, and need no registry",
                        new.id
                    ));
                }
            }
        } else if new_build.is_some() && pin.is_some() {
            warning = Some(newer(&name));
        }
        if let Some(pin) = pin {
            container
                .labels
                .insert(LABEL.to_owned(), Pin { name, ..pin }.to_string());
        }
        Ok(warning)
    }

    /// Whether a node that cannot run the image has its own build of that name. A pin would shut
    /// that node out.
    async fn has_other_architectures(&self, view: &State, pin: &Pin) -> bool {
        let mut answers = Vec::new();
        for node in view.nodes.values() {
            if !runs(node, &pin.architecture) {
                answers.push(async move {
                    let image =
                        tokio::time::timeout(NODE_TIMEOUT, self.image_on(&node.id, &pin.name));
                    matches!(image.await, Ok(Ok(image)) if runs(node, &image.architecture))
                });
            }
        }
        join_all(answers).await.contains(&true)
    }
}

fn newer(name: &str) -> String {
    format!("this manager has a newer image {name}: `docker service update --force` deploys it")
}

fn has_image(task: &pb::TaskSpec, reference: &Reference) -> bool {
    let Some(Runtime::Container(container)) = &task.runtime else {
        return false;
    };
    Reference::parse(&container.image).is_ok_and(|own| own.name() == reference.name())
}

/// Finds the digest that a registry has given for this name and tag, first in the service `old`.
fn image_by_digest(
    view: &State,
    old: Option<&pb::Service>,
    reference: &Reference,
) -> Option<String> {
    let mut services = old
        .into_iter()
        .chain(view.services.values().map(AsRef::as_ref));
    services.find_map(|service| {
        let Runtime::Container(container) =
            service.spec.as_ref()?.task.as_ref()?.runtime.as_ref()?
        else {
            return None;
        };
        let own = Reference::parse(&container.image).ok()?;
        let is_resolved =
            own.tag.is_some() && own.digest.is_some() && own.tagged() == reference.tagged();
        is_resolved.then(|| container.image.clone())
    })
}

/// Finds an image that was built on another manager: its copy here has no name.
fn newest_pin(view: &State, reference: &Reference) -> Option<Pin> {
    view.services
        .values()
        .filter_map(|service| service.spec.as_ref()?.task.as_ref())
        .filter(|task| has_image(task, reference))
        .filter_map(|task| Pin::of(Some(task)))
        .max_by_key(|pin| pin.time)
}

/// Returns when it was created.
fn oldest_running_task(view: &State, service: &pb::Service) -> Option<i64> {
    let is_running = |status: &pb::TaskStatus| status.state() == pb::TaskState::Running;
    view.service_tasks(&service.id)
        .filter(|task| task.status.as_ref().is_some_and(is_running))
        .filter_map(|task| SystemTime::try_from(task.meta?.created_at?).ok())
        .map(milliseconds)
        .min()
}

fn milliseconds(time: SystemTime) -> i64 {
    let since = time.duration_since(UNIX_EPOCH).unwrap_or_default();
    i64::try_from(since.as_millis()).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pinned_service(image: &str, time: i64) -> pb::Service {
        let pin = format!("{image} sha256:{time:064} amd64 {time}");
        let container = pb::ContainerSpec {
            image: image.into(),
            labels: [(LABEL.into(), pin)].into(),
            ..Default::default()
        };
        let mut spec = pb::ServiceSpec::default();
        spec.annotations.get_or_insert_default().name = time.to_string();
        spec.task.get_or_insert_default().runtime = Some(Runtime::Container(container));
        pb::Service {
            id: time.to_string(),
            spec: Some(spec),
            ..Default::default()
        }
    }

    #[test]
    fn a_name_is_the_registry_s_once_a_service_runs_it_by_digest() {
        let released = |number: i64| format!("app:latest@sha256:{number:064}");
        let mut tx = raft_store::Tx::new(State::default(), UNIX_EPOCH);
        tx.create(pinned_service(&released(1), 1)).unwrap();
        tx.create(pinned_service("app:local", 2)).unwrap();
        let own = pinned_service(&released(3), 3);
        let find = |old, name| image_by_digest(tx.state(), old, &Reference::parse(name).unwrap());
        assert_eq!(find(None, "app"), Some(released(1)));
        assert_eq!(find(Some(&own), "app"), Some(released(3)));
        assert_eq!(find(Some(&own), "app:local"), None);
    }

    #[test]
    fn a_new_service_gets_the_newest_pin_of_the_same_name_and_tag() {
        let mut tx = raft_store::Tx::new(State::default(), UNIX_EPOCH);
        for (image, time) in [("app", 1), ("app:latest", 2), ("app:v2", 3), ("db", 4)] {
            tx.create(pinned_service(image, time)).unwrap();
        }
        let newest = |image| newest_pin(tx.state(), &Reference::parse(image).unwrap());
        assert_eq!(newest("app").unwrap().time, 2);
        assert_eq!(newest("app:v2").unwrap().time, 3);
        assert!(newest("app:v3").is_none());
    }
}
