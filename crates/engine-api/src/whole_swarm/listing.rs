//! Asks all nodes, and warns of those that are missing in the answer.

use std::time::Duration;

use axum::http::{HeaderValue, Method};
use axum::response::Response;
use engine_types::{Error, ErrorKind, Filters, Result};
use futures_util::future;
use serde::Serialize;
use serde_json::Value;
use swarm_node::NodeEngine;
use tokio::time::timeout;

use super::find::silence;
use super::{last_seen, names};
use crate::backend::Api;
use crate::remote::{Answers, Nodes};
use crate::reply::{Reply, ok};

/// How long a node may measure, delete or download files.
pub const WORK_TIMEOUT: Duration = Duration::from_secs(1800);
/// Clients limit the number and the size of headers.
const MAX_WARNINGS: usize = 20;
const MAX_WARNING_LENGTH: usize = 200;

/// The answers of the nodes, in the order of their names.
pub type Parts = Vec<(NodeEngine, Value)>;

#[derive(Default)]
pub struct Warnings(pub Vec<String>);

impl Warnings {
    /// Warns of the nodes that could not say whether they have an object.
    pub fn unless_not_found(mut failed: Vec<(NodeEngine, Error)>) -> Self {
        failed.retain(|(_, error)| error.kind != ErrorKind::NotFound);
        Self(failed.into_iter().map(|(_, error)| error.message).collect())
    }

    pub fn reply(&self, body: &impl Serialize) -> Reply {
        Ok(self.attach(ok(body)?))
    }

    pub fn attach(&self, mut response: Response) -> Response {
        for warning in self.0.iter().take(MAX_WARNINGS) {
            let warning = String::from_iter(warning.chars().take(MAX_WARNING_LENGTH));
            if let Ok(warning) = HeaderValue::try_from(warning) {
                response.headers_mut().append("pontoon-warning", warning);
            }
        }
        response
    }
}

/// Takes the filter `node`, and the node of `name=node/name`, out of `filters`. Returns the nodes
/// that they select.
pub fn select(api: &Api, filters: &mut Filters) -> Result<Vec<NodeEngine>> {
    let all = api.backend.cluster.engines()?;
    last_seen::retain(&all);
    let mut selected = all.clone();
    selected.retain(|node| filters.any("node", |want| want == node.name || want == node.id));
    filters.0.remove("node");
    for key in ["name", "network", "volume"] {
        if let [value] = filters.get(key)
            && !value.starts_with('/')
            && let (Some(named), name) = names::split(&all, value)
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
    let Answers { found, mut failed } = nodes.ask_each(selected, target).await;
    for (node, _) in &found {
        last_seen::with(node, |seen| seen.is_silent = false);
    }
    for (node, error) in &failed {
        last_seen::with(node, |seen| {
            seen.is_silent = error.kind == ErrorKind::Unavailable
        });
    }
    failed.sort_by_key(|(node, _)| !node.is_own);
    if let ([], [(_, error), ..]) = (&found[..], &failed[..]) {
        return Err(error.clone());
    }
    let warnings = failed.into_iter().map(|(_, error)| error.message);
    Ok((found, Warnings(warnings.collect())))
}

/// Sends a request that takes long to the nodes that answer a quick one. Fails if one of these does.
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
    let method = &method;
    let asked = earlier.into_iter().map(|(node, _)| async move {
        let answer = timeout(WORK_TIMEOUT, nodes.ask(&node.id, method.clone(), target)).await;
        let named = |e: Error| Error::new(e.kind, format!("{e} (node {})", node.name));
        let answer = answer.map_err(|_| silence(&node))?.map_err(named)?;
        Ok((node, answer))
    });
    future::join_all(asked).await.into_iter().collect()
}
