//! `docker node`.

use std::sync::Arc;

use engine_types::{Error, Filters, Result, own_labels, swarm as api};
use raft_store::Objects;
use swarm::labels::{self, Approval, EXPIRED_CERTIFICATE};
use swarm_wire::pb;

use super::lookup::{Named as _, find};
use crate::node::Cluster;
use crate::{convert, errors};

const INSPECTED_NODES: usize = 256;
const UPDATE_ATTEMPTS: usize = 5;

fn version_of(node: &pb::Node) -> u64 {
    let version = node.meta.as_ref().and_then(|meta| meta.version);
    version.unwrap_or_default().index
}

impl Cluster {
    pub async fn nodes(&self, filters: &Filters) -> Result<Vec<api::Node>> {
        filters.validate(&["name", "id", "label", "role", "membership", "node.label"])?;
        for role in filters.get("role") {
            if !matches!(role.as_str(), "worker" | "manager") {
                return Err(Error::invalid(format!("Invalid role filter: '{role}'")));
            }
        }
        for membership in filters.get("membership") {
            if !matches!(membership.as_str(), "accepted" | "pending") {
                return Err(Error::invalid(format!(
                    "Invalid membership filter: '{membership}'"
                )));
            }
        }
        let wanted = |node: &pb::Node| {
            let engine = node
                .description
                .as_ref()
                .and_then(|d| d.engine.as_ref())
                .map(|e| e.labels.clone());
            let role = if node.role == i32::from(pb::NodeRole::Manager) {
                "manager"
            } else {
                "worker"
            };
            filters.any("id", |id| node.id.starts_with(id))
                && filters.any("name", |name| node.name().starts_with(name))
                && filters.any("role", |r| r == role)
                && filters.any("membership", |m| m == "accepted")
                && filters.labels_match("label", &engine.unwrap_or_default())
                && filters.labels_match("node.label", &node.labels())
        };
        Ok(self
            .node_table()
            .await?
            .values()
            .filter(|n| wanted(n))
            .map(|n| convert::node_json(n))
            .collect())
    }

    pub async fn node(&self, id: &str) -> Result<api::Node> {
        let node = self.find_node(id).await?;
        let mut inspected = self.node.inspected_nodes.lock().await;
        inspected.push_front(node.clone());
        inspected.truncate(INSPECTED_NODES);
        Ok(convert::node_json(&node))
    }

    /// All nodes, managers with their state.
    async fn node_table(&self) -> Result<Objects<pb::Node>> {
        let nodes = self.control()?.nodes().await.map_err(errors::from_status)?;
        let nodes = nodes.into_iter();
        Ok(nodes.map(|n| (n.id.clone(), Arc::new(n))).collect())
    }

    async fn find_node(&self, id: &str) -> Result<Arc<pb::Node>> {
        find(&self.node_table().await?, &self.node_reference(id))
    }

    /// Replaces the word `self` by this node's id.
    pub(super) fn node_reference(&self, id: &str) -> String {
        let member = self.node.member().filter(|_| id == "self");
        member.map_or_else(|| id.to_owned(), |m| m.identity.node_id.clone())
    }

    /// A node's version also changes with its status, and that of all nodes with each new leader.
    /// So the client's `version` stays good as long as the spec is the one that it has read.
    pub async fn node_update(&self, id: &str, version: u64, spec: api::NodeSpec) -> Result<()> {
        let spec = convert::node_spec_pb(spec)?;
        let mut node = self.find_node(id).await?;
        let given = spec.annotations.iter().flat_map(|own| own.labels.keys());
        own_labels::check(given, &node.labels())?;
        let inspected = self.node.inspected_nodes.lock().await.clone();
        let mut known = inspected.into_iter().chain([node.clone()]);
        let read = known.find(|read| read.id == node.id && version_of(read) == version);
        let is_as_read = |node: &pb::Node| read.as_ref().is_some_and(|read| read.spec == node.spec);
        let mut attempts = 1;
        loop {
            let tried = if is_as_read(&node) {
                version_of(&node)
            } else {
                version
            };
            let mut spec = spec.clone();
            labels::keep_hidden(&node.spec, &mut spec);
            let Err(error) = self.control()?.update_node(&node.id, tried, spec).await else {
                return Ok(());
            };
            if let Ok(now) = self.find_node(&node.id).await {
                node = now;
            }
            if !is_as_read(&node) || version_of(&node) == tried || attempts == UPDATE_ATTEMPTS {
                return Err(errors::from_status(error));
            }
            attempts += 1;
        }
    }

    /// Lets a node come back whose certificate expired while it was switched off.
    pub async fn approve_node(&self, id: &str) -> Result<()> {
        let node = self.find_node(id).await?;
        if !EXPIRED_CERTIFICATE.is_set(&node.spec) {
            return Err(Error::conflict(format!(
                "node {id} does not wait for an approval"
            )));
        }
        let mut spec = node.spec.clone().unwrap_or_default();
        EXPIRED_CERTIFICATE.set(&mut spec, &Approval::Approved);
        self.control()?
            .update_node(&node.id, version_of(&node), spec)
            .await
            .map_err(errors::from_status)
    }

    pub async fn node_remove(&self, id: &str, force: bool) -> Result<()> {
        let node = self.find_node(id).await?;
        self.control()?
            .remove_node(&node.id, force)
            .await
            .map_err(errors::from_status)
    }
}
