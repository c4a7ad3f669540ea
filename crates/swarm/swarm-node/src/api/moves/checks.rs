//! Finds what would make a move fail, before any task stops.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use axum::extract::Request;
use encodings::percent;
use engine_types::id::is_id;
use engine_types::volume::{CreateRequest, Volume};
use engine_types::{Error, Result};
use raft_store::State;
use swarm::homes::{self, Finding, NodeFindings, Plan};
use swarm::images::Pin;
use swarm::standalone::{NodeLoads, Refusal, explain};
use swarm_wire::pb;

use crate::data::{self, ImageVolume, Parcel};
use crate::node::Cluster;
use crate::remote::read_json;
use crate::tasks::{Question, container_spec};

pub const NODE_TIMEOUT: Duration = Duration::from_secs(10);
const PULL_TIMEOUT: Duration = Duration::from_secs(3600);
/// Each takes a thread and a stream on both nodes.
const MAX_PARCELS: usize = 100;

pub struct Sending {
    pub from: String,
    pub from_name: String,
    pub parcel: Parcel,
}

/// Fails unless the scheduler would give the node all tasks that move.
pub fn check_room(view: &State, plan: &Plan, node: &pb::Node) -> Result<()> {
    let slot_of = |task: &pb::Task| (task.service_id.clone(), task.slot);
    let moving = BTreeSet::from_iter(plan.tasks.iter().map(slot_of));
    let mut loads = NodeLoads::default();
    for task in view.node_tasks(&node.id) {
        if !moving.contains(&slot_of(task)) {
            loads.add(task);
        }
    }
    for slot in plan
        .tasks
        .iter()
        .filter(|slot| slot.job_iteration.is_none())
    {
        let mut tasks = view.service_tasks(&slot.service_id);
        let present = tasks
            .find(|task| task.slot == slot.slot && task.desired_state() <= pb::TaskState::Running);
        let mut task = present.map_or_default(|task| pb::Task::clone(task));
        task.spec.clone_from(&slot.spec);
        if let Err(refusal) = loads.rank(&task, node) {
            let advice = match refusal {
                Refusal::Constraint => {
                    ". Change its constraints first: a task that may stay on its node is not restarted for that"
                }
                _ => "",
            };
            return Err(Error::conflict(format!(
                "node {} cannot run {}: {}{advice}",
                homes::node_name(view, &node.id),
                homes::writer(slot),
                explain(&[refusal])
            )));
        }
        if present.is_some() {
            task.node_id.clone_from(&node.id);
            task.status
                .get_or_insert_default()
                .set_state(pb::TaskState::Assigned);
            loads.add(&task);
        }
    }
    Ok(())
}

/// Lists what has to be copied. A folder takes those inside it along.
pub async fn parcels(cluster: &Cluster, view: &State, plan: &Plan) -> Result<Vec<Sending>> {
    let record = &plan.record;
    let sending = |from: &String, parcel| Sending {
        from: from.clone(),
        from_name: homes::node_name(view, from).to_owned(),
        parcel,
    };
    let mut all = Vec::new();
    for (place, from) in &record.copies {
        let mut others = record.copies.iter();
        let Some((outer, outer_from)) =
            others.find(|(other, _)| *other != place && place.is_within(other))
        else {
            let parcel = Parcel {
                name: place.to_string(),
                has_old_copy: plan.old_copies.contains(place),
                ..Parcel::default()
            };
            all.push(sending(from, parcel));
            continue;
        };
        if outer_from != from {
            return Err(Error::conflict(format!(
                "{outer} is on node {}, but {place} is on node {}: copy that into the outer directory, and use `pontoon swarm release --to`",
                homes::node_name(view, outer_from),
                homes::node_name(view, from)
            )));
        }
        let question = Question::IsInside {
            inner: place.to_string(),
            outer: outer.to_string(),
        };
        cluster.ask_one::<()>(from, &question, NODE_TIMEOUT).await?;
    }
    for (service_id, slot, from) in &record.image_volumes {
        let question = Question::ImageVolumes {
            service_id: service_id.clone(),
            slot: slot.clone(),
        };
        let volumes: Vec<ImageVolume> = cluster.ask_one(from, &question, NODE_TIMEOUT).await?;
        for volume in volumes {
            // The source must not choose where the new node writes.
            if !is_id(&volume.name) {
                return Err(Error::system(format!(
                    "{:?} is no name of an unnamed volume",
                    volume.name
                )));
            }
            let parcel = Parcel {
                name: volume.name.clone(),
                image_volume: Some(ImageVolume {
                    service_id: service_id.clone(),
                    slot: slot.clone(),
                    ..volume
                }),
                ..Parcel::default()
            };
            all.push(sending(from, parcel));
        }
    }
    if all.len() > MAX_PARCELS {
        return Err(Error::conflict(format!(
            "one move takes at most {MAX_PARCELS} volumes and directories, but this one has {}: move one slot at a time",
            all.len()
        )));
    }
    for own in &mut all {
        let name = &own.parcel.name;
        let here = examine(cluster, view, &own.from, name).await?;
        let there = examine(cluster, view, &record.to, name).await?;
        if matches!(here, Finding::Device | Finding::Plugin) {
            return Err(data::not_movable(name));
        }
        let has_data = matches!(there, Finding::Data { .. });
        let to = homes::node_name(view, &record.to);
        if has_data && let Some(slot) = plan.idle_copies.get(&homes::Place::new(name)) {
            return Err(Error::conflict(format!(
                "{slot} has its own {name} on node {to}: remove that first"
            )));
        }
        if !name.starts_with('/') {
            let volume = describe(cluster, plan, &own.from, name).await;
            own.parcel.volume =
                volume.map_err(|error| error.context(format!("node {}", own.from_name)))?;
            if own.parcel.volume.is_none() && there == Finding::Missing {
                return Err(Error::conflict(format!(
                    "volume {name} has options that its service does not name: create it on node {to} first"
                )));
            }
        } else if has_data && !own.parcel.has_old_copy {
            return Err(Error::conflict(format!(
                "{name} is not empty on node {to}: rename or empty it there"
            )));
        }
    }
    Ok(all)
}

/// Asks a node what it has under a name. This also shows that the node answers, and knows what a move is.
async fn examine(cluster: &Cluster, view: &State, node: &str, name: &str) -> Result<Finding> {
    let question = Question::Places {
        places: vec![homes::Place::new(name)],
        wants_digests: false,
    };
    let found: NodeFindings = cluster.ask_one(node, &question, NODE_TIMEOUT).await?;
    found.into_values().next().ok_or_else(|| {
        Error::unavailable(format!(
            "node {} cannot read {name}: check that its disk is mounted and answers",
            homes::node_name(view, node)
        ))
    })
}

/// Returns how the new node is to create a volume. Options choose a path there, so only those of a service's spec count. A volume
/// with other options has to exist.
async fn describe(
    cluster: &Cluster,
    plan: &Plan,
    node: &str,
    name: &str,
) -> Result<Option<CreateRequest>> {
    let request =
        Request::get(format!("/volumes/{}", percent::encode(name))).body(Default::default());
    let response = cluster.call(node, request.map_err(Error::invalid)?).await?;
    let volume: Volume = read_json(response).await?;
    let options = volume.options.unwrap_or_default();
    let is_specified = |task: &pb::Task| {
        let mut mounts = homes::mounted(task).into_iter();
        mounts.any(|mount| {
            mount.place.name() == name && options_of(task, mount.index) == Some(&options)
        })
    };
    if !options.is_empty() && !plan.tasks.iter().any(is_specified) {
        return Ok(None);
    }
    Ok(Some(CreateRequest {
        name: name.to_owned(),
        driver: "local".into(),
        driver_opts: Some(options),
        labels: volume.labels,
        ..CreateRequest::default()
    }))
}

fn options_of(task: &pb::Task, index: usize) -> Option<&BTreeMap<String, String>> {
    let mount = container_spec(task).ok()?.mounts.get(index)?;
    Some(
        &mount
            .volume_options
            .as_ref()?
            .driver_config
            .as_ref()?
            .options,
    )
}

/// Brings the images to the new node, so that no task is down during a pull.
pub async fn fetch_images(cluster: &Cluster, plan: &Plan) -> Result<()> {
    let mut fetched = BTreeSet::new();
    for task in plan
        .tasks
        .iter()
        .filter(|task| task.job_iteration.is_none())
    {
        let container = container_spec(task)?;
        if !fetched.insert(&container.image) {
            continue;
        }
        let question = Question::Image {
            name: container.image.clone(),
            pin: Pin::of_container(container).map(|pin| pin.id),
            auth: container
                .pull_options
                .as_ref()
                .map_or_default(|own| own.registry_auth.clone()),
        };
        cluster
            .ask_one::<()>(&plan.record.to, &question, PULL_TIMEOUT)
            .await?;
    }
    Ok(())
}
