//! `GET /pontoon/leaving?node=NODE&node=NODE`: what the swarm would lose with these nodes. With `brief=1`, no node is asked for its
//! volumes, and the answer says nothing about data.

use axum::Router;
use axum::extract::State;

use crate::backend::Api;
use crate::params::Params;
use crate::reply::{Reply, ok};
use crate::routing::get;

pub fn routes() -> Router<Api> {
    Router::new().route("/pontoon/leaving", get(leaving))
}

async fn leaving(State(api): State<Api>, params: Params) -> Reply {
    params.required("node")?;
    let nodes: Vec<String> = params.all("node").map(str::to_owned).collect();
    let is_brief = params.flag("brief");
    ok(&api.backend.cluster.leaving(&nodes, is_brief).await?)
}
