//! `docker stats`.

use axum::Router;
use axum::extract::{Path, State};
use futures_util::StreamExt;

use crate::backend::Api;
use crate::body;
use crate::params::Params;
use crate::reply::Reply;
use crate::routing::get;

pub fn routes() -> Router<Api> {
    Router::new().route("/containers/{id}/stats", get(stats))
}

async fn stats(State(api): State<Api>, Path(id): Path<String>, params: Params) -> Reply {
    let follow = params.text("stream").is_empty() || params.flag("stream");
    let samples = api
        .backend
        .engine
        .stats(&id, follow, params.flag("one-shot"))?;
    let stop = api.stop.clone().cancelled_owned();
    Ok(body::json_lines(samples.take_until(stop)))
}
