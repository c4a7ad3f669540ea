//! `/networks`.

use axum::extract::{Path, State};
use axum::{Extension, Router};
use engine_types::network::{ConnectOptions, CreateRequest, DisconnectOptions, Inspect};
use serde::Serialize;
use serde_json::{Value, json};

use crate::backend::Api;
use crate::body::Json;
use crate::params::Params;
use crate::reply::{Reply, created, no_content, ok, ok_empty};
use crate::routing::{delete, get, post};
use crate::version::ApiVersion;

pub fn routes() -> Router<Api> {
    Router::new()
        .route("/networks", get(list))
        .route("/networks/", get(list))
        .route("/networks/create", post(create))
        .route("/networks/prune", post(prune))
        .route("/networks/{id}", get(inspect).merge(delete(remove)))
        .route("/networks/{id}/connect", post(connect))
        .route("/networks/{id}/disconnect", post(disconnect))
}

async fn list(State(api): State<Api>, params: Params) -> Reply {
    ok(&api.backend.networks.list(&params.filters()?).await?)
}

#[derive(Serialize)]
struct WithStatus {
    #[serde(flatten)]
    network: Inspect,
    #[serde(rename = "Status", skip_serializing_if = "Option::is_none")]
    status: Option<Value>,
}

async fn inspect(
    State(api): State<Api>,
    Extension(version): Extension<ApiVersion>,
    Path(id): Path<String>,
    params: Params,
) -> Reply {
    let (verbose, scope) = (params.flag("verbose"), params.text("scope"));
    let network = api.backend.networks.inspect(&id, verbose, scope).await?;
    let subnets = api.backend.networks.address_use(&network).await;
    let status = subnets.filter(|_| version.at_least(52));
    let status = status.map(|subnets| json!({"IPAM": {"Subnets": subnets}}));
    ok(&WithStatus { network, status })
}

async fn create(
    State(api): State<Api>,
    Extension(version): Extension<ApiVersion>,
    Json(request): Json<CreateRequest>,
) -> Reply {
    let CreateRequest {
        mut create_options,
        name,
        // Since API 1.44, duplicate names are always refused.
        check_duplicate: _,
    } = request;
    if !version.at_least(48) {
        // Before API 1.48, IPv4 was always on.
        create_options.enable_ipv4 = None;
    }
    created(&api.backend.networks.create(&name, create_options).await?)
}

async fn connect(
    State(api): State<Api>,
    Path(network): Path<String>,
    Json(options): Json<ConnectOptions>,
) -> Reply {
    api.backend
        .engine
        .network_connect(&network, options)
        .await?;
    ok_empty()
}

async fn disconnect(
    State(api): State<Api>,
    Path(network): Path<String>,
    Json(options): Json<DisconnectOptions>,
) -> Reply {
    api.backend
        .engine
        .network_disconnect(&network, options)
        .await?;
    ok_empty()
}

async fn prune(State(api): State<Api>, params: Params) -> Reply {
    let filters = params.filters()?;
    filters.validate(&["label", "label!", "until"])?;
    ok(&api.backend.networks.prune(&filters).await?)
}

async fn remove(State(api): State<Api>, Path(id): Path<String>) -> Reply {
    api.backend.networks.remove(&id).await?;
    no_content()
}
