//! Finds the node of a container, a volume or a local network.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use axum::http::Method;
use engine_types::{Error, Filters, Result};
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use placement::index::{Kind, SHORT_ID};
use serde_json::Value;
use swarm_node::remote::{LISTING_TIMEOUT, LONG_WAIT, filters_parameter, silence};
use swarm_node::{NodeEngine, TaskContainer};
use tokio::time::{Instant, timeout_at};

use super::messages::{items, text};
use super::names;
use crate::backend::Api;
use crate::remote::Nodes;

/// Says which nodes have to answer before a short name counts as unique.
#[derive(Clone, Copy, PartialEq)]
pub enum Need {
    /// The nodes that the index has with the name. Others are only asked if these lack it.
    KnownHolders,
    /// Also the nodes that the index does not know, because a mistake would lose data. All nodes are asked.
    PossibleHolders,
}

/// How a reference matches. On one node, the first kind hides the later ones.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Match {
    Name,
    Task,
    Id,
    /// Fewer than [`SHORT_ID`] digits. A name such as `db` is also the beginning of some ids.
    IdPrefix,
}

pub struct Found {
    pub node: NodeEngine,
    /// Empty for a volume.
    pub id: String,
    pub name: String,
    /// The object's row in its node's listing.
    pub row: Value,
    matched: Match,
}

pub struct Search {
    pub found: Vec<Found>,
    /// The nodes that may have such an object but have not said so, each with the reason.
    pub unknown: Vec<(NodeEngine, String)>,
    kind: Kind,
    name: String,
    /// The ids of the nodes that have to answer.
    needed: BTreeSet<String>,
}

/// Returns the node and the full id of a container or a task's container.
pub async fn container(api: &Api, nodes: &Nodes, reference: &str) -> Result<(NodeEngine, String)> {
    let found = search(api, nodes, Kind::Container, reference, Need::KnownHolders)
        .await?
        .one()?;
    Ok((found.node, found.id))
}

/// Asks the node that `reference` names, or else those that may hold it. The first answer is not enough even
/// for an id: a node could claim another's container, and get what is copied into it.
pub async fn search(
    api: &Api,
    nodes: &Nodes,
    kind: Kind,
    reference: &str,
    need: Need,
) -> Result<Search> {
    let mut engines = api.backend.cluster.engines()?;
    let (chosen, name) = placement::split_name(&engines, reference);
    let is_named = chosen.is_some();
    let task = match kind {
        Kind::Container => api.backend.cluster.task_container(name)?,
        _ => None,
    };
    let has_task = |node: &NodeEngine| task.as_ref().is_some_and(|task| task.node_id == node.id);
    match chosen {
        Some(node) => engines = vec![node],
        None => engines.retain(|node| node.is_offered || node.problem.is_none() || has_task(node)),
    }
    let index = api.backend.cluster.index()?;
    let holds = |node: &NodeEngine| is_named || has_task(node) || index.holds(node, kind, name);
    let is_strict = need == Need::PossibleHolders;
    let needed = engines
        .iter()
        .filter(|node| holds(node) || is_strict && index.is_unknown(node));
    let mut search = Search {
        found: Vec::new(),
        unknown: Vec::new(),
        kind,
        name: name.to_owned(),
        needed: needed.map(|node| node.id.clone()).collect(),
    };
    let (first, others) = engines
        .into_iter()
        .partition(|node| is_strict || holds(node) || index.is_unknown(node));
    search.ask(nodes, first, task.as_ref()).await;
    if !search.has_exact_match() {
        search.ask(nodes, others, task.as_ref()).await;
    }
    // A name hides neither a task nor an id of another node: any node can make one up.
    if search.has_exact_match() {
        search
            .found
            .retain(|found| found.matched != Match::IdPrefix);
    }
    search.found.sort_by(|a, b| a.node.name.cmp(&b.node.name));
    Ok(search)
}

impl Search {
    async fn ask(
        &mut self,
        nodes: &Nodes,
        mut pending: Vec<NodeEngine>,
        task: Option<&TaskContainer>,
    ) {
        let mut answers = FuturesUnordered::new();
        for node in &pending {
            let task = task.filter(|task| task.node_id == node.id);
            let question = Question {
                node: node.clone(),
                kind: self.kind,
                name: self.name.clone(),
                task: task.map(|task| task.name.clone()),
            };
            answers.push(async move { (question.matches(nodes).await, question.node) });
        }
        let start = Instant::now();
        while let Ok(Some((answer, node))) =
            timeout_at(start + self.patience(&pending), answers.next()).await
        {
            pending.retain(|other| other.id != node.id);
            match answer {
                Ok(found) => self.found.extend(found),
                Err(error) => self.unknown.push((node, error.message)),
            }
        }
        for node in pending {
            let reason = silence(&node).message;
            self.unknown.push((node, reason));
        }
    }

    fn patience(&self, pending: &[NodeEngine]) -> Duration {
        if self.found.is_empty() || pending.iter().any(|node| self.needs(node)) {
            LONG_WAIT
        } else {
            LISTING_TIMEOUT
        }
    }

    fn has_exact_match(&self) -> bool {
        self.found
            .iter()
            .any(|found| found.matched != Match::IdPrefix)
    }

    fn needs(&self, node: &NodeEngine) -> bool {
        if self.found.iter().any(|found| found.matched == Match::Id) {
            return false;
        }
        let is_guess = !self.found.is_empty() && !self.has_exact_match();
        is_guess || self.needed.contains(&node.id)
    }

    /// Fails if a node that has to answer has not.
    pub fn check_complete(&self) -> Result<()> {
        let Some((_, reason)) = self.unknown.iter().find(|(node, _)| self.needs(node)) else {
            return Ok(());
        };
        let mut message = format!(
            "{reason}, and may have a {} {}",
            self.kind.noun(),
            self.name
        );
        if !self.found.is_empty() {
            message += &format!(": use {} if you mean that one", self.full_names());
        } else {
            message += ": wait for it, or give it up with `docker node rm`";
        }
        Err(Error::unavailable(message))
    }

    /// Returns the only match.
    pub fn one(mut self) -> Result<Found> {
        let name = &self.name;
        if self.found.len() > 1 {
            let noun = self.kind.noun();
            return Err(Error::invalid(format!(
                "{noun} {name} is ambiguous: use {}",
                self.full_names()
            )));
        }
        self.check_complete()?;
        let mut missing = match self.kind {
            Kind::Container => format!("No such container: {name}"),
            Kind::Volume => format!("get {name}: no such volume"),
            Kind::Network => format!("network {name} not found"),
        };
        for (_, reason) in &self.unknown {
            missing += &format!(" ({reason})");
        }
        self.found.pop().ok_or_else(|| Error::not_found(missing))
    }

    fn full_names(&self) -> String {
        let names = self
            .found
            .iter()
            .map(|found| format!("{}/{}", found.node.name, found.name));
        Vec::from_iter(names).join(" or ")
    }
}

/// One node's part of a search.
struct Question {
    node: NodeEngine,
    kind: Kind,
    name: String,
    /// The container's name, if `name` stands for a task on this node.
    task: Option<String>,
}

/// Returns a `name` filter that selects at least this name. It has no escapes, which a node of 0.6.0 would take literally.
fn name_pattern(name: &str) -> String {
    match name.split_once(|c| r"\+*?()|[]{}^$".contains(c)) {
        Some((start, _)) => format!("^{start}"),
        None => format!("^{name}$"),
    }
}

impl Question {
    async fn matches(&self, nodes: &Nodes) -> Result<Vec<Found>> {
        let names = [&self.name].into_iter().chain(&self.task);
        let names = Vec::from_iter(names.map(|name| name_pattern(name)));
        let mut filters = vec![("name", names)];
        if self.kind != Kind::Volume && self.name.bytes().all(|byte| byte.is_ascii_hexdigit()) {
            filters.push(("id", vec![self.name.clone()]));
        }
        if self.name.len() == 64 {
            filters.reverse();
        }
        let (path, pointer) = match self.kind {
            Kind::Container => ("/containers/json?all=1&", ""),
            Kind::Volume => ("/volumes?", "/Volumes"),
            Kind::Network => ("/networks?", ""),
        };
        for (key, values) in filters {
            let filters = Filters(BTreeMap::from([(key.to_owned(), values)]));
            let target = format!("{path}{}", filters_parameter(&filters));
            let mut listing: Value = nodes.ask(&self.node.id, Method::GET, &target).await?;
            let rows = items(&mut listing, pointer).iter_mut();
            // Two are enough to show that the reference is ambiguous.
            let mut found = Vec::from_iter(rows.filter_map(|row| self.check(row.take())).take(2));
            if let Some(best) = found.iter().map(|found| found.matched).min() {
                found.retain(|found| found.matched == best);
                return Ok(found);
            }
        }
        Ok(Vec::new())
    }

    fn check(&self, row: Value) -> Option<Found> {
        let id = text(&row, "Id");
        let name = match self.kind {
            Kind::Container => names::container_name(&row),
            Kind::Network if row["Scope"] != "local" => return None,
            _ => text(&row, "Name"),
        };
        // The id becomes a part of paths.
        if self.name.is_empty() || !id.bytes().all(|byte| byte.is_ascii_alphanumeric()) {
            return None;
        }
        let matched = if name == self.name {
            Match::Name
        } else if self.task.as_deref() == Some(name) {
            Match::Task
        } else if !id.starts_with(&self.name) {
            return None;
        } else if self.name.len() >= SHORT_ID {
            Match::Id
        } else {
            Match::IdPrefix
        };
        Some(Found {
            node: self.node.clone(),
            id: id.to_owned(),
            name: name.to_owned(),
            row,
            matched,
        })
    }
}
