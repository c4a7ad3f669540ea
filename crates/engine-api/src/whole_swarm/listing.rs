//! Asks all nodes, and warns of those that are missing in the answer.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use axum::http::Method;
use engine_types::{Error, ErrorKind, Filters, Result};
use serde_json::Value;
use swarm_node::NodeEngine;
use swarm_node::remote::{Answers, LISTING_TIMEOUT, LONG_WAIT, filters_parameter};

use super::messages::{items, text};
use crate::backend::Api;
use crate::remote::{Nodes, manager_client};
pub use crate::reply::Warnings;

/// How long a node may measure, delete or download files.
pub const WORK_TIMEOUT: Duration = Duration::from_secs(1800);

/// The answers of the nodes, in the order of their names.
pub type Parts = Vec<(NodeEngine, Value)>;

impl Warnings {
    /// Warns of the nodes that could not say whether they have an object.
    pub fn unless_not_found(mut failed: Vec<(NodeEngine, Error)>) -> Self {
        failed.retain(|(_, error)| error.kind != ErrorKind::NotFound);
        Self(failed.into_iter().map(|(_, error)| error.message).collect())
    }
}

/// Takes the filter `node`, and the node of `name=node/name`, out of `filters`. Returns the nodes
/// that they select.
pub fn select(api: &Api, filters: &mut Filters) -> Result<Vec<NodeEngine>> {
    let all = api.backend.cluster.engines()?;
    let mut selected = all.clone();
    selected.retain(|node| filters.any("node", |want| want == node.name || want == node.id));
    filters.0.remove("node");
    for key in ["name", "network", "volume"] {
        if let [value] = filters.get(key)
            && !value.starts_with('/')
            && let (Some(named), name) = placement::split_name(&all, value)
        {
            selected.retain(|node| node.id == named.id);
            filters.0.insert(key.into(), vec![name.to_owned()]);
        }
    }
    Ok(selected)
}

/// Gets `target` within the time for a listing. Fails if no node answers.
pub async fn gather(
    nodes: &Nodes,
    selected: Vec<NodeEngine>,
    target: &str,
) -> Result<(Parts, Warnings)> {
    let Answers { found, mut failed } = nodes
        .ask_each(LISTING_TIMEOUT, selected, Method::GET, target)
        .await;
    failed.sort_by_key(|(node, _)| !node.is_own);
    if let ([], [(_, error), ..]) = (&found[..], &failed[..]) {
        return Err(error.clone());
    }
    let warnings = failed.into_iter().map(|(_, error)| error.message);
    Ok((found, Warnings(warnings.collect())))
}

/// Like [`gather`], but waits longer, and fails without the answer of a node that `is_needed`.
pub async fn gather_completely(
    nodes: &Nodes,
    selected: Vec<NodeEngine>,
    target: &str,
    is_needed: impl Fn(&NodeEngine) -> bool,
) -> Result<(Parts, Warnings)> {
    let answers = nodes
        .ask_each::<Value>(LONG_WAIT, selected, Method::GET, target)
        .await;
    let mut warnings = Warnings::default();
    for (node, error) in answers.failed {
        if is_needed(&node) && error.kind == ErrorKind::Unavailable {
            return Err(Error::unavailable(format!(
                "{error}, and this command needs to know what it holds: wait for it, or give it up with `docker node rm`"
            )));
        }
        if is_needed(&node) || answers.found.is_empty() {
            return Err(error);
        }
        warnings.0.push(error.message);
    }
    Ok((answers.found, warnings))
}

/// Finds the nodes that answer, and then sends them a slow request. Fails if it fails on any.
pub async fn gather_slowly(
    nodes: &Nodes,
    selected: Vec<NodeEngine>,
    method: Method,
    target: &str,
) -> Result<(Parts, Warnings)> {
    let (awake, warnings) = gather(nodes, selected, "/version").await?;
    Ok((work(nodes, awake, method, target).await?, warnings))
}

/// Sends a request to the nodes of an earlier answer. Waits for all of them, also after an error.
pub async fn work(nodes: &Nodes, earlier: Parts, method: Method, target: &str) -> Result<Parts> {
    let selected = Vec::from_iter(earlier.into_iter().map(|(node, _)| node));
    let answers = nodes.ask_each(WORK_TIMEOUT, selected, method, target).await;
    match answers.failed.into_iter().next() {
        Some((_, error)) => Err(error),
        None => Ok(answers.found),
    }
}

/// Returns the ids that a listing with `dangling=true` leaves out, because they are not dangling on
/// some node. Scripts remove what it lists, and that acts on all nodes.
pub async fn not_dangling(
    api: &Api,
    nodes: &Nodes,
    path: &str,
    filters: &Filters,
) -> Result<BTreeSet<String>> {
    let mut ids = BTreeSet::new();
    if filters.boolean("dangling")? != Some(true) {
        return Ok(ids);
    }
    let opposite = Filters(BTreeMap::from([("dangling".into(), vec!["false".into()])]));
    let target = format!("{path}?{}", filters_parameter(&opposite));
    let (parts, _) = gather_completely(nodes, api.backend.cluster.engines()?, &target, |node| {
        node.problem.is_none()
    })
    .await?;
    for (_, mut part) in parts {
        for row in items(&mut part, "") {
            ids.insert(text(row, "Id").to_owned());
        }
    }
    Ok(ids)
}

/// Updates the index after a client has made something on a node. The client's request succeeds in any case.
pub async fn note_change(api: &Api, node: &NodeEngine) -> Warnings {
    let noted = swarm_node::remote::note_change(&manager_client(&api.backend.cluster), node).await;
    Warnings(Vec::from_iter(noted.err().map(|error| error.to_string())))
}
