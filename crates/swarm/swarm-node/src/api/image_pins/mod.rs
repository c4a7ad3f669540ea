//! Pins a service to an image that no registry has. This file collects the facts, and `decision.rs` decides.

mod decision;

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use engine::toolkit::ImageStore;
use engine_types::Result;
use futures_util::future::join_all;
use image_name::Reference;
use raft_store::State;
use serde_json::{Value, json};
use swarm::images::{LABEL, Pin, pins_of_services, rolled_back};
use swarm_wire::pb;
use swarm_wire::pb::task_spec::Runtime;
use tokio::time::timeout;

use self::decision::{Build, Facts, Image, Wish, decide, overridden};
use super::images::runs;
use crate::node::Cluster;

/// With this value of the label, each node runs its own image of the name.
const UNPINNED: &str = "local";
/// `docker stack deploy` gives each service this label, with the image as the file names it.
const STACK_IMAGE: &str = "com.docker.stack.image";
/// How long a node may take to say whether it has an image.
const NODE_TIMEOUT: Duration = Duration::from_secs(2);

impl Cluster {
    /// Answers `GET /distribution/NAME/json` for a build that no registry has. The client sends the digest back in a service's spec.
    /// That is the image's id, and the media type says so. Platforms would become constraints in the spec.
    ///
    /// Scripts use this route to learn whether they have to push. So for a name that can be pushed, only Docker's CLI gets this answer.
    pub fn describe_build(&self, name: &str, is_cli: bool) -> Option<Value> {
        let view = self.manager().ok()?.view();
        let reference = Reference::parse(name).ok().filter(|reference| {
            reference.digest.is_none() && (is_cli || !can_be_pushed(reference))
        })?;
        let store = ImageStore::new(&self.node.engine);
        let id = match store.describe(name) {
            Ok(local) if local.is_published || local.is_by_id => return None,
            Ok(local) => local.id,
            Err(_) => held_build(&view, &reference)?.id,
        };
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
        let stack_image = labels.and_then(|labels| labels.get(STACK_IMAGE)).cloned();
        let is_written_anew = is_written_anew && (stack_image.is_some() || !only_scales(spec, old));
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
        let old_task = old.and_then(|old| old.spec.as_ref()?.task.as_ref());
        let sent_pin = Pin::of_container(container);
        // A client that sends another pin rolls the service back by itself.
        let is_chosen =
            old.is_some() && sent.is_none() && sent_pin.is_some() && sent_pin != Pin::of(old_task);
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
        let is_forced = old_task.is_none_or(|task| task.force_update != *force_update);
        let is_deploy = old_task.is_none() || is_written_anew;
        if reference.digest.is_some() {
            let local = store.describe(&reference.tagged());
            let has_build = reference.tag.is_some() && local.is_ok_and(|local| !local.is_published);
            let is_new =
                is_deploy || old_task.is_some_and(|task| image_of(task) != container.image);
            return Ok((is_new && has_build).then(|| overridden(&reference.tagged())));
        }

        let name = container.image.clone();
        let same = old.filter(|_| old_task.is_some());
        let local = store.describe(&name).ok();
        let is_by_id = local.as_ref().is_some_and(|local| local.is_by_id);
        let mut facts = Facts {
            name: name.clone(),
            is_forced,
            build: local.map(local_build),
            pin: Pin::of(old_task).map(|pin| Pin {
                name: name.clone(),
                ..pin
            }),
            unpinned_since: same.and_then(|old| oldest_running_task(&view, old)),
            rolled_back: same.and_then(|old| rolled_back(&view, old)),
            can_be_pushed: can_be_pushed(&reference),
            released: image_by_digest(&view, old, &reference),
            now: milliseconds(SystemTime::now()),
            ..Facts::default()
        };
        if facts.build.is_none() && (sent.is_some() || old_task.is_none()) {
            facts.build = held_build(&view, &reference);
        }
        if facts.build.is_none() && old_task.is_none() {
            facts.build = self.build_of_other_manager(&view, &name).await;
        }
        let has_sent_id = sent.is_some();
        facts.wish = match sent {
            Some(sent) if facts.build.as_ref().is_none_or(|named| named.id != sent.id) => {
                facts.build = Some(sent);
                Wish::Exact
            }
            Some(_) => Wish::Latest,
            None if old_task.is_none() || is_deploy && stack_image.is_some() => Wish::Latest,
            None if is_deploy || is_forced => Wish::Restart,
            None => Wish::Nothing,
        };
        // Like a registry's digest, an id in the stack's file holds.
        if let Some((image, pin)) = stack_image.zip(facts.pin.clone())
            && image.ends_with(&pin.id)
            && !has_sent_id
        {
            facts.build = Some(pinned_build(pin));
        }
        // A step to an earlier time would count as a rollback.
        let former = old.and_then(|old| Pin::of(old.spec.as_ref()?.task.as_ref()));
        if let Some((build, former)) = facts.build.as_mut().zip(former) {
            build.is_held &= former.time < build.time;
        }
        if facts.wish == Wish::Restart {
            let others = view
                .services
                .values()
                .filter_map(|other| rolled_back(&view, other));
            let mut same =
                others.filter(|pin| facts.build.as_ref().is_some_and(|build| build.id == pin.id));
            facts.rolled_back = same.next().or(facts.rolled_back.take());
        }
        let unpublished = facts.build.as_ref().filter(|build| !build.is_published);
        if facts.wish != Wish::Nothing && (unpublished.is_some() || facts.pin.is_some()) {
            if let Some(build) = unpublished {
                facts.has_other_architectures =
                    self.has_other_architectures(&view, &name, build).await;
            }
            if facts.wish != Wish::Exact && !is_by_id {
                let auth = container.pull_options.as_ref();
                let auth = auth.map_or("", |options| &options.registry_auth);
                facts.is_in_registry = store.is_in_registry(&name, auth).await;
            }
        }
        let (image, warning) = decide(facts);
        match image {
            Image::Pinned(pin) => drop(container.labels.insert(LABEL.to_owned(), pin.to_string())),
            Image::ByDigest(released) => container.image = released,
            Image::ByName => {}
        }
        Ok(warning)
    }

    async fn has_other_architectures(&self, view: &State, name: &str, build: &Build) -> bool {
        let others = view
            .nodes
            .values()
            .filter(|node| !runs(node, &build.architecture));
        let answers = others.map(|node| async move {
            let image = timeout(NODE_TIMEOUT, self.image_on(&node.id, name));
            matches!(image.await, Ok(Ok(image)) if runs(node, &image.architecture))
        });
        join_all(Vec::from_iter(answers)).await.contains(&true)
    }

    /// Finds a build that no service runs yet. It gives up if the managers disagree, or if one has the name from a registry.
    async fn build_of_other_manager(&self, view: &State, name: &str) -> Option<Build> {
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
        (is_clear && !is_published).then(|| Build {
            id: image.id,
            architecture: image.architecture,
            ..Build::default()
        })
    }
}

/// Whether a spec differs from the service's in its replicas, but not in its tasks.
fn only_scales(spec: &pb::ServiceSpec, old: Option<&pb::Service>) -> bool {
    let unpinned = |spec: &pb::ServiceSpec| {
        let mut task = spec.task.clone()?;
        if let Some(Runtime::Container(container)) = &mut task.runtime {
            container.labels.remove(LABEL);
        }
        Some(task)
    };
    let old = old.and_then(|old| old.spec.as_ref());
    old.is_some_and(|old| old.mode != spec.mode && unpinned(old) == unpinned(spec))
}

fn local_build(image: engine::toolkit::LocalImage) -> Build {
    Build {
        id: image.id,
        architecture: image.architecture,
        time: image.tagged,
        is_published: image.is_published,
        is_held: false,
    }
}

fn pinned_build(pin: Pin) -> Build {
    Build {
        id: pin.id,
        architecture: pin.architecture,
        time: pin.time,
        is_published: false,
        is_held: true,
    }
}

/// Takes the digest off `NAME@DIGEST` if it is the id of an image. A registry's digest never is.
fn take_build(view: &State, store: &ImageStore, image: &mut String) -> Option<Build> {
    let id = Reference::parse(image).ok()?.digest?;
    let local = store.describe(&id).ok().filter(|local| local.id == id);
    let pinned = || {
        pins_of_services(view)
            .map(|(_, pin)| pin)
            .find(|pin| pin.id == id)
    };
    let build = local
        .map(local_build)
        .or_else(|| pinned().map(pinned_build))?;
    image.truncate(image.find('@')?);
    Some(build)
}

fn can_be_pushed(reference: &Reference) -> bool {
    reference.repository.contains('/')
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

/// Finds an image that was built on another manager: its copy here has no name. What services run comes before what they have run.
fn held_build(view: &State, reference: &Reference) -> Option<Build> {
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
    let (_, pin) = pins.max_by_key(|(is_present, pin)| (*is_present, pin.time))?;
    Some(pinned_build(pin))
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
        assert_eq!(newest("app").unwrap().time, 2);
        assert_eq!(newest("app:v2").unwrap().time, 3);
        assert!(newest("app:v3").is_none());
    }
}
