//! Pins a service to a build, which is an image that no registry has.
//!
//! The API shows a pinned image as `NAME@ID`. In a request, that means this build, and a bare name means the newest one.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use engine::toolkit::ImageStore;
use engine_types::{Error, Result};
use futures_util::future::join_all;
use image_name::Reference;
use raft_store::State;
use serde_json::{Value, json};
use swarm::images::{LABEL, Pin, pins_of_services};
use swarm_wire::pb;
use swarm_wire::pb::task_spec::Runtime;
use tokio::time::timeout;

use super::images::runs;
use crate::node::Cluster;

/// With this value of the label, each node runs its own image of the name.
const UNPINNED: &str = "local";
/// `docker stack deploy` gives each service this label, with the image as the file names it.
const STACK_IMAGE: &str = "com.docker.stack.image";
/// How long a node may take to say whether it has an image.
const NODE_TIMEOUT: Duration = Duration::from_secs(2);

/// A request's image, and what is known about its name.
struct Request<'a> {
    view: &'a State,
    store: &'a ImageStore,
    old: Option<&'a pb::Service>,
    /// Without a build's id.
    name: String,
    reference: Reference,
    /// The service's pin, if it is for this name.
    kept: Option<Pin>,
}

impl Cluster {
    /// Answers `GET /distribution/NAME/json` for a build that no registry has. The client sends the digest back in a service's spec.
    /// That is the image's id, and the media type says so. Platforms would become constraints in the spec.
    ///
    /// Scripts use this route to learn whether they have to push. So for a name that can be pushed, only Docker's CLI gets this answer.
    pub fn describe_build(&self, name: &str, is_cli: bool) -> Option<Value> {
        let view = self.manager().ok()?.view();
        let reference = Reference::parse(name).ok()?;
        let can_be_pushed = reference.repository.contains('/');
        let store = ImageStore::new(&self.node.engine);
        if reference.digest.is_some()
            || can_be_pushed && !is_cli
            || store.describe(name).is_ok_and(|local| local.is_by_id)
            || image_by_digest(&view, None, &reference).is_some()
        {
            return None;
        }
        let id = newest_build(&view, &store, name)?.id;
        let size = store.config(&id).map_or(0, |config| config.len());
        Some(json!({
            "Descriptor": {"mediaType": "application/vnd.oci.image.config.v1+json", "digest": id, "size": size},
            "Platforms": [],
        }))
    }

    /// Sets, keeps or removes the pin in a new `spec` for the service `old`. Returns a warning.
    /// `is_written_anew`: the client has not read the spec from the service.
    pub(super) async fn pin_image(
        &self,
        spec: &mut pb::ServiceSpec,
        old: Option<&pb::Service>,
        is_written_anew: bool,
    ) -> Result<Option<String>> {
        let labels = spec.annotations.as_ref().map(|own| &own.labels);
        let in_stack_file = labels.and_then(|labels| labels.get(STACK_IMAGE));
        let in_stack_file = in_stack_file.filter(|_| is_written_anew);
        let is_named_exactly = in_stack_file.is_some_and(|image| image.contains('@'));
        // Under some values of `--resolve-image`, the CLI sends the stored id in place of the file's bare name.
        let is_bare_in_file = in_stack_file.is_some() && !is_named_exactly;
        let Some(pb::TaskSpec {
            runtime: Some(Runtime::Container(container)),
            force_update,
            ..
        }) = &mut spec.task
        else {
            return Ok(None);
        };
        let view = self.manager()?.view();
        let store = ImageStore::new(&self.node.engine);
        let sent = take_build(&view, &store, &mut container.image);
        // The leader refuses an invalid name, in Docker's words.
        let Ok(reference) = Reference::parse_name_or_id(&container.image) else {
            return Ok(None);
        };
        if container.labels.get(LABEL).is_some_and(|v| v == UNPINNED) {
            return Ok(None);
        }
        container.labels.remove(LABEL);
        let old_task = old.and_then(|old| old.spec.as_ref()?.task.as_ref());
        let old_task = old_task.filter(|task| has_image(task, &reference));
        let request = Request {
            view: &view,
            store: &store,
            old,
            name: container.image.clone(),
            reference,
            kept: Pin::of(old_task),
        };
        if request.reference.digest.is_some() {
            // The CLI keeps the tag when it adds a registry's digest.
            let is_resolved = request.reference.tag.is_some() && !is_named_exactly;
            let is_deploy = old_task.is_none() || is_bare_in_file;
            if is_resolved && is_deploy {
                return request.yield_to_registry();
            }
            return Ok(None);
        }
        if let Some(build) = sent.filter(|_| !is_bare_in_file) {
            return Ok(self.pin(&request, build, container).await);
        }

        let mut build = newest_build(&view, &store, &request.name);
        if let Some(old_task) = old_task.filter(|_| request.kept.is_none()) {
            // Each request sends such a service's bare name back. Only a deploy after a new build may replace its tasks.
            let is_deploy = is_bare_in_file || old_task.force_update != *force_update;
            let since = old.and_then(|old| oldest_running_task(&view, old));
            build = build.filter(|build| is_deploy && Some(build.time) > since);
        }
        let local = store.describe(&request.name).ok();
        if build.is_none() && local.is_none() && old_task.is_none() {
            build = self.build_of_other_manager(&view, &request.name).await;
        }
        let Some(build) = build else {
            return Ok(None);
        };
        if !local.is_some_and(|local| local.is_by_id) {
            let auth = container.pull_options.as_ref();
            let auth = auth.map_or("", |options| &options.registry_auth);
            let released = image_by_digest(&view, old, &request.reference);
            match (store.is_in_registry(&request.name, auth).await, released) {
                (Some(true), _) => return request.yield_to_registry(),
                // An outage or an expired password looks like a name that no registry has.
                (Some(false), Some(released)) if request.kept.is_none() => {
                    container.image.clone_from(&released);
                    return Ok(Some(format!(
                        "the registry does not offer {} now, so {released} runs: to run the build on this manager, give it another name",
                        request.name
                    )));
                }
                _ => {}
            }
        }
        Ok(self.pin(&request, build, container).await)
    }

    /// Returns a warning.
    async fn pin(
        &self,
        request: &Request<'_>,
        build: Pin,
        container: &mut pb::ContainerSpec,
    ) -> Option<String> {
        let name = request.name.clone();
        let (pin, warning) = match request.kept.clone().filter(|kept| kept.id == build.id) {
            Some(kept) => {
                let newest = newest_build(request.view, request.store, &name);
                let warning = newest.filter(|newest| newest.id != kept.id).map(|_| {
                    format!("there is a newer image {name}: `docker service update --image {name}` deploys it")
                });
                (kept, warning)
            }
            None if self.has_other_architectures(request.view, &build).await => {
                return Some(format!(
                    "a node of another architecture has its own image {name}, so each node runs its own"
                ));
            }
            None => (build, None),
        };
        let label = Pin { name, ..pin }.to_string();
        container.labels.insert(LABEL.to_owned(), label);
        warning
    }

    async fn has_other_architectures(&self, view: &State, build: &Pin) -> bool {
        let others = view
            .nodes
            .values()
            .filter(|node| !runs(node, &build.architecture));
        let answers = others.map(|node| async move {
            let image = timeout(NODE_TIMEOUT, self.image_on(&node.id, &build.name));
            matches!(image.await, Ok(Ok(image)) if runs(node, &image.architecture))
        });
        join_all(Vec::from_iter(answers)).await.contains(&true)
    }

    /// Finds a build that no service runs yet. It gives up if the managers disagree, or if one has the name from a registry.
    async fn build_of_other_manager(&self, view: &State, name: &str) -> Option<Pin> {
        let own = self.node_reference("self");
        let mut answers = Vec::new();
        for node in view.nodes.values() {
            if node.role() == pb::NodeRole::Manager && node.id != own {
                answers.push(timeout(NODE_TIMEOUT, self.image_on(&node.id, name)));
            }
        }
        let mut images = Vec::from_iter(join_all(answers).await.into_iter().flatten().flatten());
        let image = images.pop()?;
        let is_clear = images.iter().all(|other| other.id == image.id);
        let is_published = images
            .iter()
            .chain([&image])
            .any(|any| any.repo_digests.iter().flatten().next().is_some());
        (is_clear && !is_published).then(|| Pin {
            name: name.to_owned(),
            id: image.id,
            architecture: image.architecture,
            time: 0,
        })
    }
}

impl Request<'_> {
    /// The registry has the name. Refuses the request if there is a build too, unless the name is already known to mean the
    /// registry's image. Returns a warning.
    fn yield_to_registry(&self) -> Result<Option<String>> {
        let name = self.reference.tagged();
        let Some(build) = newest_build(self.view, self.store, &name) else {
            return Ok(None);
        };
        let old_task = self.old.and_then(|old| old.spec.as_ref()?.task.as_ref());
        let own = old_task.filter(|task| Reference::split(image_of(task)).tagged() == name);
        let is_registrys = match own {
            Some(task) => Pin::of(Some(task)).is_none(),
            None => image_by_digest(self.view, None, &self.reference).is_some(),
        };
        if is_registrys {
            return Ok(Some(format!(
                "the registry's image {name} runs, not the build of that name on this manager: push that, or give it another name"
            )));
        }
        Err(Error::conflict(format!(
            "{name} names both a build and an image in its registry. To run the build, push it or name it as {name}@{}. To run the registry's image, pull it on this manager, or name it without a tag as {}@DIGEST",
            build.id, self.reference.repository
        )))
    }
}

/// Returns the newest of this manager's image and those that services run under the name, unless that is a registry's.
/// An image that was built on another manager has no name here.
fn newest_build(view: &State, store: &ImageStore, name: &str) -> Option<Pin> {
    let held = held_build(view, &Reference::split(name));
    let Ok(local) = store.describe(name) else {
        return held.map(|(_, pin)| pin);
    };
    if let Some((true, pin)) = held
        && pin.id != local.id
        && pin.time > local.tagged
    {
        return Some(pin);
    }
    (!local.is_published).then(|| Pin {
        name: name.to_owned(),
        id: local.id,
        architecture: local.architecture,
        time: local.tagged,
    })
}

/// Takes the digest off `NAME@DIGEST` if it is the id of an image. A registry's digest never is.
fn take_build(view: &State, store: &ImageStore, image: &mut String) -> Option<Pin> {
    let id = Reference::parse(image).ok()?.digest?;
    let name = image.split_once('@')?.0.to_owned();
    let newest = newest_build(view, store, &name);
    let pins = pins_of_services(view).map(|(_, pin)| pin);
    let known = newest.into_iter().chain(pins).find(|pin| pin.id == id);
    let (architecture, time) = match known {
        Some(pin) if pin.name == name => (pin.architecture, pin.time),
        // It never had this name, so it does not become the newest build of it.
        Some(pin) => (pin.architecture, 0),
        None => (
            store
                .describe(&id)
                .ok()
                .filter(|local| local.id == id)?
                .architecture,
            0,
        ),
    };
    image.clone_from(&name);
    Some(Pin {
        name,
        id,
        architecture,
        time,
    })
}

fn image_of(task: &pb::TaskSpec) -> &str {
    match &task.runtime {
        Some(Runtime::Container(container)) => &container.image,
        _ => "",
    }
}

fn has_image(task: &pb::TaskSpec, reference: &Reference) -> bool {
    Reference::split(image_of(task)).name() == reference.name()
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
        let own = Reference::parse_name_or_id(&container.image).ok()?;
        let is_resolved =
            own.tag.is_some() && own.digest.is_some() && own.tagged() == reference.tagged();
        is_resolved.then(|| container.image.clone())
    })
}

/// Finds the newest pin for a name, and tells whether a service has it now. Those come before the pins of previous specs.
fn held_build(view: &State, reference: &Reference) -> Option<(bool, Pin)> {
    let specs = view
        .services
        .values()
        .flat_map(|service| [(true, &service.spec), (false, &service.previous_spec)]);
    let pins = specs.filter_map(|(is_present, spec)| {
        let task = spec
            .as_ref()?
            .task
            .as_ref()
            .filter(|task| has_image(task, reference));
        Some((is_present, Pin::of(task)?))
    });
    pins.max_by_key(|(is_present, pin)| (*is_present, pin.time))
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
        let newest = |image| held_build(tx.state(), &Reference::parse(image).unwrap());
        assert_eq!(newest("app").unwrap().1.time, 2);
        assert_eq!(newest("app:v2").unwrap().1.time, 3);
        assert!(newest("app:v3").is_none());
    }
}
