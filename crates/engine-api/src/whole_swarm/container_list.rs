//! `docker ps` over all nodes.

use axum::Router;
use axum::extract::State;
use axum::http::Method;
use encodings::percent;
use engine_types::{Filters, Result};
use futures_util::{StreamExt as _, stream};
use placement::compose;
use placement::index::Kind;
use serde_json::Value;
use swarm_node::NodeEngine;
use swarm_node::remote::{LISTING_TIMEOUT, filters_parameter};
use tokio::time::timeout;

use super::find::{self, Need};
use super::listing;
use super::messages::{items, set, text};
use super::names::Naming;
use crate::backend::Api;
use crate::params::Params;
use crate::remote::Nodes;
use crate::reply::Reply;
use crate::routing::get;

pub fn routes() -> Router<Api> {
    Router::new().route("/containers/json", get(list))
}

/// The second in which a container was created, and the exact time if it has been read.
type Created = (i64, String);

struct Row {
    node_id: String,
    created: Created,
    fields: Value,
}

impl Row {
    fn new(node: &NodeEngine, fields: Value) -> Self {
        let second = fields["Created"].as_i64().unwrap_or(0);
        Self {
            node_id: node.id.clone(),
            created: (second, String::new()),
            fields,
        }
    }

    async fn read_exact_time(&mut self, nodes: &Nodes) {
        let target = format!(
            "/containers/{}/json",
            percent::encode(text(&self.fields, "Id"))
        );
        let asked = nodes.ask::<Value>(&self.node_id, Method::GET, &target);
        if let Ok(Ok(container)) = timeout(LISTING_TIMEOUT, asked).await {
            self.created.1 = text(&container, "Created").trim_end_matches('Z').to_owned();
        }
    }
}

async fn list(State(api): State<Api>, nodes: Nodes, naming: Naming, params: Params) -> Reply {
    let mut filters = params.filters()?;
    let selected = listing::select(&api, &mut filters)?;
    let before = take_bound(&api, &nodes, &mut filters, "before").await?;
    let since = take_bound(&api, &nodes, &mut filters, "since").await?;
    let limit = usize::try_from(params.number::<i64>("limit")?.unwrap_or(0)).unwrap_or(0);
    let all = params.flag("all") || limit > 0;
    let mut target = format!("/containers/json?all={all}&{}", filters_parameter(&filters));
    if before.is_none() {
        target += &format!("&limit={limit}");
    }
    let label = |key: &str| {
        filters
            .get("label")
            .iter()
            .find_map(|label| label.strip_prefix(key)?.strip_prefix('='))
    };
    let (parts, warnings) = if params.flag("size") {
        listing::gather_slowly(&nodes, selected, Method::GET, &format!("{target}&size=1")).await?
    } else if let Some(project) = label(compose::PROJECT) {
        // Compose takes a container that is not listed for one that does not exist.
        let index = api.backend.cluster.index()?;
        let is_needed =
            |node: &NodeEngine| index.may_hold_part_of(node, project, label(compose::SERVICE));
        listing::gather_completely(&nodes, selected, &target, is_needed).await?
    } else {
        listing::gather(&nodes, selected, &target).await?
    };
    let mut rows = Vec::new();
    for (node, mut part) in parts {
        for row in items(&mut part, "") {
            naming.name_container(&node, row);
            show_address(&node, items(row, "/Ports"), "IP");
            rows.push(Row::new(&node, row.take()));
        }
    }
    rows.sort_by(|a, b| b.created.cmp(&a.created));
    if let Some(before) = before {
        order_second(&nodes, &mut rows, before.0).await;
        rows.retain(|row| row.created < before);
    }
    if let Some(since) = since {
        order_second(&nodes, &mut rows, since.0).await;
        rows.retain(|row| row.created > since);
    }
    if limit > 0 && rows.len() > limit {
        let last = rows[limit - 1].created.0;
        order_second(&nodes, &mut rows, last).await;
        rows.truncate(limit);
    }
    warnings.reply(&Vec::from_iter(rows.into_iter().map(|row| row.fields)))
}

/// Takes the filter `before` or `since`, whose container only one node knows.
async fn take_bound(
    api: &Api,
    nodes: &Nodes,
    filters: &mut Filters,
    key: &str,
) -> Result<Option<Created>> {
    let Some(reference) = filters.single(key)?.map(str::to_owned) else {
        return Ok(None);
    };
    filters.0.remove(key);
    let found = find::search(api, nodes, Kind::Container, &reference, Need::KnownHolders)
        .await?
        .one()?;
    let mut row = Row::new(&found.node, found.row);
    row.read_exact_time(nodes).await;
    Ok(Some(row.created))
}

/// Orders the rows of the second in which the list is cut: listings only have whole seconds.
async fn order_second(nodes: &Nodes, rows: &mut [Row], second: i64) {
    let ties = Vec::from_iter(rows.iter_mut().filter(|row| row.created.0 == second));
    let mut reads = Vec::new();
    for row in ties {
        reads.push(row.read_exact_time(nodes));
    }
    let _ = timeout(
        LISTING_TIMEOUT,
        stream::iter(reads).buffer_unordered(32).count(),
    )
    .await;
    rows.sort_by(|a, b| b.created.cmp(&a.created));
}

/// Shows the node's address for the ports that are published on all its addresses.
pub fn show_address(node: &NodeEngine, ports: &mut [Value], field: &str) {
    let any = if node.address.contains(':') {
        "::"
    } else {
        "0.0.0.0"
    };
    for port in ports {
        if port[field] == any && !node.address.is_empty() {
            set(port, field, node.address.as_str());
        }
    }
}
