//! `pontoon swarm stay-with-volumes`, `volumes` and `release`.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use engine_types::pontoon::VolumeCopy;
use engine_types::{Error, Result};
use raft_store::State;
use swarm::homes;
use swarm::records::{self, Entries};
use swarm_wire::pb;

use super::lookup::find;
use crate::errors;
use crate::node::Cluster;
use crate::tasks::Question;

/// How long a node may take to say which volumes it has.
const NODE_TIMEOUT: Duration = Duration::from_secs(3);
/// The leader and other managers write the same records.
const ATTEMPTS: usize = 5;

impl Cluster {
    pub async fn stays_with_volumes(&self) -> Result<bool> {
        Ok(homes::stays_by_default(&self.view().await?))
    }

    pub async fn set_stay_with_volumes(&self, is_on: bool) -> Result<()> {
        let view = self.view().await?;
        let mut defaults = records::read(&view, homes::DEFAULTS)
            .cloned()
            .unwrap_or_default();
        defaults.insert(homes::LABEL.into(), is_on.to_string());
        self.write_record(&view, homes::DEFAULTS, defaults).await
    }

    pub fn services_at_risk(&self) -> Result<Vec<String>> {
        Ok(homes::services_at_risk(&self.manager()?.view()))
    }

    /// Lets the waiting tasks of `SERVICE` or `SERVICE.SLOT` start on the node `to`, or else on any.
    pub async fn release(&self, reference: &str, to: Option<&str>) -> Result<()> {
        let (service, slot) = reference.split_once('.').unzip();
        let has_waited = AtomicBool::new(false);
        self.change_records(|view| {
            let service = find(&view.services, service.unwrap_or(reference))?;
            let to = to.map(|node| find(&view.nodes, node)).transpose()?;
            let changes = homes::release(view, &service, slot, to.as_ref().map(|node| &*node.id));
            let changes = changes.map_err(Error::system)?;
            // The first of several writes may have been enough.
            let is_repeated = has_waited.fetch_or(changes.is_some(), Ordering::Relaxed);
            changes.or(is_repeated.then(Vec::new)).ok_or_else(|| {
                Error::conflict(format!(
                    "{reference} does not wait for a node: to move a task that runs, first drain its node or change its constraints"
                ))
            })
        })
        .await
    }

    /// Records the nodes that have a service's volumes, if no task has used them or they were moved by hand. Returns the service's warnings.
    pub(super) async fn look_for_volumes(&self, spec: &pb::ServiceSpec) -> Result<Vec<String>> {
        let view = self.manager()?.view();
        let mut warnings = homes::warnings(&view, spec);
        let sought = homes::sought_volumes(&view, spec);
        if sought.is_empty() {
            return Ok(warnings);
        }
        let answers = self
            .ask_for_volumes(&view, Some(sought.keys().cloned().collect()))
            .await?;
        for (name, recorded) in &sought {
            let lacks =
                |node: &String| answers.get(node).is_some_and(|has| !has.contains_key(name));
            if !recorded.iter().all(lacks) {
                continue;
            }
            let filled = answers
                .iter()
                .filter(|(_, has)| has.get(name) == Some(&true));
            let found = Vec::from_iter(filled.map(|(node, _)| node));
            for node in recorded {
                let mut warning = format!(
                    "volume {name} is gone from node {}",
                    homes::node_name(&view, node)
                );
                for other in found.iter().take(5) {
                    warning += &format!(
                        "; node {} has one with data",
                        homes::node_name(&view, other)
                    );
                }
                warnings.push(warning);
            }
            self.change_records(|view| {
                homes::adopt(view, name, &found, recorded).map_err(Error::system)
            })
            .await?;
        }
        if !sought.values().any(Vec::is_empty) {
            return Ok(warnings);
        }
        let silent = view
            .nodes
            .values()
            .filter(|node| !answers.contains_key(&node.id));
        let silent = Vec::from_iter(silent.take(5).map(|node| homes::node_name(&view, &node.id)));
        if !silent.is_empty() {
            warnings.push(format!(
                "cannot ask {} for the service's volumes: if its data is there, give it a constraint for that node",
                silent.join(", ")
            ));
        }
        Ok(warnings)
    }

    /// Returns the local volumes of each node that answers, and whether they have data.
    async fn ask_for_volumes(
        &self,
        view: &State,
        names: Option<Vec<String>>,
    ) -> Result<BTreeMap<String, BTreeMap<String, bool>>> {
        let is_ready = |status: &pb::NodeStatus| status.state() == pb::node_status::State::Ready;
        let nodes = view
            .nodes
            .values()
            .filter(|node| node.status.as_ref().is_some_and(is_ready));
        let nodes = nodes.map(|node| node.id.clone()).collect();
        let answers = self
            .ask(nodes, &Question::Volumes { names }, NODE_TIMEOUT)
            .await?;
        Ok(answers
            .into_iter()
            .filter_map(|(node, answer)| Some((node, answer.ok()?)))
            .collect())
    }

    /// Lists what the nodes say that they have, and what is recorded of those that say nothing.
    pub async fn volume_copies(&self) -> Result<Vec<VolumeCopy>> {
        let view = self.manager()?.view();
        let answers = self.ask_for_volumes(&view, None).await?;
        let mut all = homes::volumes(&view).map_err(Error::system)?;
        for (node, volumes) in &answers {
            for name in volumes.keys() {
                all.entry((name.clone(), node.clone())).or_default();
            }
        }
        let mut copies = Vec::new();
        for ((name, node), holding) in all {
            let answer = answers.get(&node).filter(|_| !name.starts_with('/'));
            let has_data = answer.and_then(|volumes| volumes.get(&name).copied());
            let is_gone = answer.is_some() && has_data.is_none();
            if !is_gone || !holding.users.is_empty() {
                copies.push(VolumeCopy {
                    name,
                    node: homes::node_name(&view, &node).to_owned(),
                    is_removed: !view.nodes.contains_key(&node),
                    node_id: node,
                    has_data: has_data.or(is_gone.then_some(false)),
                    users: holding.users.into_iter().collect(),
                    expect_one_copy: holding.expect_one_copy.into_iter().collect(),
                });
            }
        }
        copies.sort_by(|a, b| (&a.name, &a.node).cmp(&(&b.name, &b.node)));
        Ok(copies)
    }

    async fn change_records(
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
