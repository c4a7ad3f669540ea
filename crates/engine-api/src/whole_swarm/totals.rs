//! `docker system df` and the `prune` commands: each node does the work, and the results add up.

use std::collections::BTreeSet;

use axum::Router;
use axum::extract::State;
use axum::http::{Method, Uri};
use encodings::percent;
use engine_types::Filters;
use serde_json::json;

use super::messages::{add, items, replace_parameter, target};
use super::names::Naming;
use super::{image_users, listing};
use crate::backend::Api;
use crate::params::Params;
use crate::remote::Nodes;
use crate::reply::Reply;
use crate::routing::{get, post};

pub fn routes() -> Router<Api> {
    Router::new()
        .route("/containers/prune", post(prune))
        .route("/images/prune", post(prune))
        .route("/networks/prune", post(prune))
        .route("/volumes/prune", post(prune))
        .route("/system/df", get(disk_usage))
}

async fn prune(State(api): State<Api>, nodes: Nodes, params: Params, uri: Uri) -> Reply {
    let mut filters = params.filters()?;
    let selected = listing::select(&api, &mut filters)?;
    let mut shared = BTreeSet::new();
    if uri.path() == "/networks/prune" {
        let networks = api
            .backend
            .networks
            .list(&Filters::default())
            .await?
            .into_iter();
        shared.extend(networks.filter(|n| n.scope != "local").map(|n| n.name));
    }
    let query = replace_parameter(&uri, "filters", &json!(filters.0).to_string());
    let mut target = format!("{}?{query}", uri.path());
    if uri.path() == "/images/prune" {
        for image in image_users::in_use(&api, &nodes).await? {
            target += &format!("&pontoon-keep={}", percent::encode(&image));
        }
    }
    let (parts, warnings) = listing::gather_slowly(&nodes, selected, Method::POST, &target).await?;
    let mut total = json!({});
    for (node, mut part) in parts {
        for list in ["/NetworksDeleted", "/VolumesDeleted"] {
            for item in items(&mut part, list) {
                if let Some(name) = item.as_str().filter(|name| !shared.contains(*name)) {
                    *item = format!("{}/{name}", node.name).into();
                }
            }
        }
        add(&mut total, part);
    }
    warnings.reply(&total)
}

/// Counts an image once for each node that has it, since each copy takes space.
async fn disk_usage(State(api): State<Api>, nodes: Nodes, naming: Naming, uri: Uri) -> Reply {
    let all = api.backend.cluster.engines()?;
    let (parts, warnings) = listing::gather_slowly(&nodes, all, Method::GET, &target(&uri)).await?;
    let mut total = json!({});
    for (node, mut part) in parts {
        for list in ["/Containers", "/ContainerUsage/Items"] {
            for row in items(&mut part, list) {
                naming.name_container(&node, row);
            }
        }
        for list in ["/Volumes", "/VolumeUsage/Items"] {
            for row in items(&mut part, list) {
                naming.name(&node, row);
            }
        }
        add(&mut total, part);
    }
    warnings.reply(&total)
}
