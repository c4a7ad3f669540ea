//! The data of a swarm's services.
//!
//! * `GET /pontoon/volumes`: the volumes of all nodes, with their users
//! * `POST /pontoon/release?slot=SERVICE[.SLOT]&to=NODE`: lets waiting slots start without their volumes
//! * `POST /pontoon/move?slot=SERVICE[.SLOT]&to=NODE&dry-run=1`: moves slots with their volumes, and streams the progress
//! * `POST /pontoon/send-data?name=NAME`, `POST /pontoon/receive-data?parcel=JSON`: a manager opens the two ends of a move

use axum::Router;
use axum::body::Body;
use axum::extract::State;
use axum::response::{IntoResponse as _, Response};
use futures_util::StreamExt as _;
use serde::Serialize;
use tokio::sync::mpsc;
use tokio_stream::wrappers::{ReceiverStream, UnboundedReceiverStream};

use crate::backend::Api;
use crate::body::json_lines;
use crate::client::FromManager;
use crate::params::Params;
use crate::reply::{Reply, Warnings, no_content};
use crate::routing::{get, post};

pub fn routes() -> Router<Api> {
    Router::new()
        .route("/pontoon/volumes", get(volumes))
        .route("/pontoon/release", post(release))
        .route("/pontoon/move", post(move_slot))
        .route("/pontoon/send-data", post(send_data))
        .route("/pontoon/receive-data", post(receive_data))
}

async fn volumes(State(api): State<Api>) -> Reply {
    let (copies, warnings) = api.backend.cluster.volume_copies(&[]).await?;
    Warnings(warnings).reply(&copies)
}

async fn release(State(api): State<Api>, params: Params) -> Reply {
    let cluster = &api.backend.cluster;
    cluster
        .release(params.text("slot"), params.optional("to"))
        .await?;
    no_content()
}

fn lines(values: mpsc::UnboundedReceiver<impl Serialize + Send + 'static>) -> Response {
    json_lines(UnboundedReceiverStream::new(values).map(|value| serde_json::json!(value)))
}

async fn move_slot(State(api): State<Api>, params: Params) -> Reply {
    let cluster = &api.backend.cluster;
    let progress = cluster.move_slot(
        params.required("slot")?,
        params.required("to")?,
        params.flag("dry-run"),
    );
    Ok(lines(progress.await?))
}

async fn send_data(_: FromManager, State(api): State<Api>, params: Params, orders: Body) -> Reply {
    let chunks = api
        .backend
        .cluster
        .send_data(params.required("name")?, orders);
    Ok(Body::from_stream(ReceiverStream::new(chunks.await?)).into_response())
}

async fn receive_data(
    _: FromManager,
    State(api): State<Api>,
    params: Params,
    stream: Body,
) -> Reply {
    let receipts = api
        .backend
        .cluster
        .receive_data(params.required("parcel")?, stream);
    Ok(lines(receipts.await?))
}
