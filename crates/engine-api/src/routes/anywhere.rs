//! The routes of `pontoon swarm anywhere` and `pontoon node ls`.
//!
//! * `GET /pontoon/anywhere`: the phase and the ports
//! * `POST /pontoon/anywhere/on?port=N&tcp-port=N&force=1` and `/pontoon/anywhere/off?force=1`
//! * `GET /pontoon/paths?node=NODE&all=1&probe=1&brief=1`: the paths of this node, of another one or
//!   of all. `probe` wakes idle paths, and `brief` lists only as many as the live map shows.

use std::time::Duration;

use axum::Router;
use axum::extract::State;
use axum::http::Method;
use engine_types::Error;
use engine_types::traffic::{Path, Traffic};
use swarm_node::{PathListing, Phase, SetAnywhere};

use crate::backend::Api;
use crate::params::Params;
use crate::remote::Nodes;
use crate::reply::{Reply, ok};
use crate::routing::{get, post};

/// Longer than a node probes its paths.
const TIMEOUT: Duration = Duration::from_secs(10);
const BRIEF: usize = 32;

pub fn routes() -> Router<Api> {
    Router::new()
        .route("/pontoon/anywhere", get(state))
        .route(
            "/pontoon/anywhere/on",
            post(|api, params| switch(api, params, true)),
        )
        .route(
            "/pontoon/anywhere/off",
            post(|api, params| switch(api, params, false)),
        )
        .route("/pontoon/paths", get(paths))
}

async fn state(State(api): State<Api>) -> Reply {
    ok(&api.backend.cluster.anywhere().await?)
}

async fn switch(State(api): State<Api>, params: Params, on: bool) -> Reply {
    let request = SetAnywhere {
        on,
        port: params.number("port")?,
        tcp_port: params.number("tcp-port")?,
        force: params.flag("force"),
    };
    ok(&api.backend.cluster.set_anywhere(request).await?)
}

async fn paths(State(api): State<Api>, nodes: Nodes, params: Params) -> Reply {
    let cluster = &api.backend.cluster;
    let probes = params.flag("probe");
    let is_brief = params.flag("brief");
    let name = params.optional("node");
    if name.is_none() && !params.flag("all") {
        let own = cluster.list_paths(probes).await?;
        return ok(&[if is_brief { shorten(own) } else { own }]);
    }
    let mut asked = cluster.engines()?;
    if let Some(name) = name {
        let is_listed = asked
            .iter()
            .any(|node| node.name == name || node.id == name);
        let id = if is_listed {
            name.to_owned()
        } else {
            cluster.node(name).await?.id
        };
        asked.retain(|node| node.name == id || node.id == id);
        if asked.is_empty() {
            return Err(Error::not_found(format!("node {name} not found")).into());
        }
    }
    let target = format!("/pontoon/paths?probe={probes}&brief={is_brief}");
    let answers = nodes
        .ask_each::<[PathListing; 1]>(TIMEOUT, asked, Method::GET, &target)
        .await;
    let mut listings = Vec::new();
    for (node, [listing]) in answers.found {
        listings.push(PathListing {
            id: node.id,
            name: node.name,
            ..listing
        });
    }
    for (node, error) in answers.failed {
        listings.push(PathListing {
            id: node.id,
            name: node.name,
            error: error.message,
            ..PathListing::default()
        });
    }
    ok(&listings)
}

/// Keeps the paths that need attention, and then those in use.
fn shorten(mut listing: PathListing) -> PathListing {
    listing
        .paths
        .sort_by_key(|path| (path.is_idle(), path.is_direct(), path.answers()));
    listing.paths.truncate(BRIEF);
    listing
}

/// Returns the paths for a report of traffic: of all nodes on a manager, and none while the switch
/// is off.
pub(super) async fn brief_paths(api: &Api, nodes: &Nodes) -> Vec<PathListing> {
    let own = api
        .backend
        .cluster
        .list_paths(false)
        .await
        .unwrap_or_default();
    if own.switch.phase != Phase::On {
        return Vec::new();
    }
    match nodes
        .ask_all::<[PathListing; 1]>("/pontoon/paths?brief=1")
        .await
    {
        Ok(answers) => answers
            .found
            .into_iter()
            .map(|(_, [listing])| shorten(listing))
            .collect(),
        Err(_) => vec![shorten(own)],
    }
}

/// Puts the tunnel's measurements into a report. The networks see only the tunnel's inside.
pub(super) fn replace_paths(traffic: &mut Traffic, listings: &[PathListing]) {
    for node in &mut traffic.nodes {
        let Some(listing) = listings
            .iter()
            .find(|listing| listing.address == node.address)
        else {
            continue;
        };
        let paths = listing.paths.iter().map(|path| Path {
            address: path.address.clone(),
            round_trip_microseconds: path.round_trip_microseconds,
            mtu: path.mtu.unwrap_or_default().into(),
            is_narrow: false,
            is_encrypted: true,
            ..Path::default()
        });
        node.paths = paths.collect();
    }
}
