//! `pontoon swarm volumes` and `release`, and the search for a service's data when it is deployed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use engine_types::pontoon::VolumeCopy;
use engine_types::{Error, Result};
use raft_store::State;
use serde::de::DeserializeOwned;
use swarm::homes::{self, Finding, NodeFindings, Place};
use swarm::records::Entries;
use swarm_wire::pb;
use swarm_wire::pb::node_status::State as NodeState;

use super::lookup::{Named as _, find, find_slot};
use crate::data::ImageVolume;
use crate::errors;
use crate::node::Cluster;
use crate::remote::LONG_WAIT;
use crate::tasks::Question;

/// How long a node may take to say which volumes it has.
const NODE_TIMEOUT: Duration = Duration::from_secs(3);
/// The leader and other managers write the same records.
const ATTEMPTS: usize = 5;

impl Cluster {
    /// Lets the waiting tasks of `SERVICE` or `SERVICE.SLOT` start on the node `to`, or else on any.
    pub async fn release(&self, reference: &str, to: Option<&str>) -> Result<()> {
        let to = to.map(|node| self.node_reference(node));
        let has_waited = AtomicBool::new(false);
        self.change_records(|view| {
            let (service, slot) = find_slot(view, reference)?;
            let slot = slot.as_deref();
            let to = to.as_ref().map(|node| find(&view.nodes, node)).transpose()?;
            if to.is_none() && !has_waited.load(Ordering::Relaxed) {
                homes::check_release(view, &service).map_err(Error::conflict)?;
            }
            let changes = homes::release(view, &service, slot, to.as_ref().map(|node| &*node.id));
            let changes = changes.map_err(Error::system)?;
            // The first of several writes may have been enough.
            let is_repeated = has_waited.fetch_or(changes.is_some(), Ordering::Relaxed);
            changes.or(is_repeated.then(Vec::new)).ok_or_else(|| {
                Error::conflict(format!(
                    "{reference} does not wait for a node: `pontoon swarm move` moves a task that runs with its data"
                ))
            })
        })
        .await
    }

    /// Records the nodes that have a service's data, if no task uses it. Returns the service's warnings, or refuses it.
    pub(super) async fn look_for_volumes(&self, spec: &pb::ServiceSpec) -> Result<Vec<String>> {
        let mut view = self.manager()?.view();
        let mut warnings = Vec::new();
        let sought = homes::sought_places(&view, spec);
        if !sought.is_empty() {
            let question = Question::Places {
                places: sought.keys().cloned().collect(),
                wants_digests: view.nodes.len() > 1,
            };
            let findings = self.ask_ready_nodes(&view, &question, NODE_TIMEOUT).await?;
            let adopt = |view: &State| homes::adopt(view, spec, &findings).map_err(Error::system);
            let (changes, losses) = adopt(&view)?;
            warnings.extend(losses);
            if !changes.is_empty() {
                self.change_records(|view| Ok(adopt(view)?.0)).await?;
                view = self.view().await?;
            }
            warnings.extend(homes::unasked_nodes(&view, spec, &findings));
        }
        homes::check_replicas(&view, spec).map_err(Error::invalid)?;
        warnings.extend(homes::warnings(&view, spec));
        Ok(warnings)
    }

    /// Returns the answers that come in time.
    async fn ask_ready_nodes<T: DeserializeOwned>(
        &self,
        view: &State,
        question: &Question,
        timeout: Duration,
    ) -> Result<BTreeMap<String, T>> {
        // A new leader has yet to hear from the unknown ones.
        let is_up = |status: &pb::NodeStatus| {
            matches!(status.state(), NodeState::Ready | NodeState::Unknown)
        };
        let nodes = view
            .nodes
            .values()
            .filter(|node| node.status.as_ref().is_some_and(is_up));
        let nodes = nodes.map(|node| node.id.clone()).collect();
        let answers = self.ask(nodes, question, timeout).await?.into_iter();
        Ok(answers
            .filter_map(|(node, answer)| Some((node, answer.ok()?)))
            .collect())
    }

    /// Lists what the nodes say that they have, and what is recorded of those that say nothing.
    /// Returns a warning for each of these, and fails if one of them is `required`.
    pub async fn volume_copies(
        &self,
        required: &[String],
    ) -> Result<(Vec<VolumeCopy>, Vec<String>)> {
        let view = self.manager()?.view();
        let used = homes::volumes(&view, []).into_iter();
        let used = used.filter(|(_, holding)| !holding.is_of_image);
        let places = BTreeSet::from_iter(used.map(|((place, _), _)| place));
        let about_places = Question::Places {
            places: places.into_iter().collect(),
            wants_digests: false,
        };
        let timeout = if required.is_empty() {
            NODE_TIMEOUT
        } else {
            LONG_WAIT
        };
        let (listed, findings, unnamed) = tokio::try_join!(
            self.ask_ready_nodes::<BTreeMap<Place, bool>>(
                &view,
                &Question::Volumes { names: None },
                timeout
            ),
            self.ask_ready_nodes::<NodeFindings>(&view, &about_places, timeout),
            self.ask_ready_nodes::<Vec<(ImageVolume, bool)>>(
                &view,
                &Question::AllImageVolumes,
                timeout
            ),
        )?;
        let is_silent = |node: &String| !listed.contains_key(node) || !unnamed.contains_key(node);
        if let Some(silent) = required.iter().find(|node| is_silent(node)) {
            let name = homes::node_name(&view, silent);
            return Err(Error::unavailable(format!(
                "node {name} has not listed its volumes in time"
            )));
        }
        let mut found = Vec::new();
        for (node, volumes) in &listed {
            found.extend(volumes.keys().map(|place| (place.clone(), node.clone())));
        }
        let mut copies = Vec::new();
        for ((place, node), holding) in homes::volumes(&view, found) {
            if holding.is_of_image && unnamed.contains_key(&node) {
                continue;
            }
            let finding = findings.get(&node).and_then(|own| own.get(&place));
            let has_data = match finding {
                Some(Finding::Share) => continue,
                Some(Finding::Missing) if holding.users.is_empty() => continue,
                Some(Finding::Empty) if holding.users.is_empty() && place.is_folder() => continue,
                Some(Finding::Missing | Finding::Empty) => Some(false),
                Some(Finding::Data { .. }) => Some(true),
                Some(Finding::Device | Finding::Plugin) => None,
                None => listed.get(&node).and_then(|own| own.get(&place).copied()),
            };
            copies.push(VolumeCopy {
                name: place.to_string(),
                node: homes::node_name(&view, &node).to_owned(),
                is_removed: !view.nodes.contains_key(&node),
                node_id: node,
                has_data,
                users: holding.users.into_iter().collect(),
                expect_one_copy: holding.expect_one_copy.into_iter().collect(),
                mounted_by: holding.mounted_by.into_iter().collect(),
                is_moved: holding.is_moved,
            });
        }
        copies.extend(image_volume_copies(&view, &unnamed));
        copies.sort_by(|a, b| (&a.name, &a.node).cmp(&(&b.name, &b.node)));
        let silent = view
            .nodes
            .values()
            .filter(|node| !listed.contains_key(&node.id));
        let warning = |node: &Arc<pb::Node>| {
            let name = homes::node_name(&view, &node.id);
            format!("node {name} has not listed its volumes: only those on record are shown")
        };
        Ok((copies, silent.map(warning).collect()))
    }

    pub(super) async fn change_records(
        &self,
        change: impl Fn(&State) -> Result<Vec<homes::Change>>,
    ) -> Result<()> {
        let mut result = Ok(());
        for _ in 0..ATTEMPTS {
            let view = self.view().await?;
            result = Ok(());
            for (name, entries) in change(&view)? {
                result = self.write_record(&view, &name, entries).await;
                if result.is_err() {
                    break;
                }
            }
            if result.is_ok() {
                break;
            }
        }
        result
    }

    pub(super) async fn write_record(
        &self,
        view: &State,
        name: &str,
        entries: Entries,
    ) -> Result<()> {
        let written = self.control()?.write_record(view, name, entries).await;
        written.map_err(errors::from_status)
    }
}

/// Lists the volumes that the nodes keep for an image's `VOLUME`. Each comes with whether it has data.
fn image_volume_copies(
    view: &State,
    by_node: &BTreeMap<String, Vec<(ImageVolume, bool)>>,
) -> Vec<VolumeCopy> {
    let mut copies = Vec::new();
    for (node, volumes) in by_node {
        for (volume, has_data) in volumes {
            let service = view
                .services
                .get(&volume.service_id)
                .map(|service| service.name().into_owned());
            let is_current = !volume.target.is_empty()
                && homes::node_of_slot(view, &volume.service_id, &volume.slot) == Some(node);
            let user = |service: &String| match volume.slot.parse::<u64>() {
                Ok(slot) => format!("{service}.{slot}"),
                Err(_) => service.clone(),
            };
            let mut users = Vec::new();
            if is_current {
                users.extend(service.as_ref().map(user));
            }
            copies.push(VolumeCopy {
                name: volume.name.clone(),
                node: homes::node_name(view, node).to_owned(),
                node_id: node.clone(),
                has_data: Some(*has_data),
                users,
                mounted_by: service.into_iter().collect(),
                ..VolumeCopy::default()
            });
        }
    }
    // Only a move gives two nodes a volume with the same random name.
    let used = copies.iter().filter(|copy| !copy.users.is_empty());
    let used = BTreeSet::from_iter(used.map(|copy| copy.name.clone()));
    for copy in &mut copies {
        copy.is_moved = copy.users.is_empty() && used.contains(&copy.name);
    }
    copies
}
