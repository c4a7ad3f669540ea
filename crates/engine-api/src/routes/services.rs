//! `/services`, and Pontoon's routes about them:
//!
//! * `GET /pontoon/changes?service=NAME`: who has updated a service, when, and which fields
//! * `GET /pontoon/schedules`: the scheduled jobs, with their last and next runs

use axum::Router;
use axum::extract::{Extension, Path, State};
use axum::http::{Extensions, HeaderMap};
use engine_types::swarm::ServiceSpec;
use engine_types::{Error, Result};
use swarm_node::AuthFrom;

use crate::backend::Api;
use crate::body::Json;
use crate::client;
use crate::deploys::Deploys;
use crate::params::Params;
use crate::reply::{Reply, created, ok, ok_empty};
use crate::routes::images::registry_auth;
use crate::routes::streams::{log_response, service_log_options};
use crate::routing::{delete, get, post};
use crate::version::ApiVersion;

pub fn routes() -> Router<Api> {
    Router::new()
        .route("/services", get(list))
        .route("/services/create", post(create))
        .route("/services/{id}", get(inspect).merge(delete(remove)))
        .route("/services/{id}/update", post(update))
        .route("/services/{id}/logs", get(logs))
        .route("/pontoon/changes", get(changes))
        .route("/pontoon/schedules", get(schedules))
}

async fn list(State(api): State<Api>, params: Params) -> Reply {
    let (filters, status) = (params.filters()?, params.flag("status"));
    ok(&api.backend.cluster.services(&filters, status).await?)
}

async fn inspect(
    State(api): State<Api>,
    Path(id): Path<String>,
    params: Params,
    deploys: Deploys,
) -> Reply {
    let defaults = params.flag("insertDefaults");
    let cluster = &api.backend.cluster;
    ok(&cluster.service(&id, defaults, |id| deploys.get(id)).await?)
}

async fn create(
    State(api): State<Api>,
    headers: HeaderMap,
    deploys: Deploys,
    Json(spec): Json<ServiceSpec>,
) -> Reply {
    let cluster = &api.backend.cluster;
    let made = cluster
        .service_create(spec, registry_auth(&headers))
        .await?;
    deploys.add(&made.id, false);
    created(&made)
}

async fn update(
    State(api): State<Api>,
    Path(id): Path<String>,
    params: Params,
    headers: HeaderMap,
    extensions: Extensions,
    deploys: Deploys,
    Json(spec): Json<ServiceSpec>,
) -> Reply {
    let version = params.version("service")?;
    let rollback = rollback(params.text("rollback"))?;
    let auth_from = match params.text("registryAuthFrom") {
        "" | "spec" => AuthFrom::Spec,
        "previous-spec" => AuthFrom::PreviousSpec,
        _ => return Err(Error::invalid("unsupported registryAuthFrom value").into()),
    };
    let auth = registry_auth(&headers);
    let cluster = &api.backend.cluster;
    let updated = cluster.service_update(&id, version, spec, rollback, auth, auth_from);
    let (response, change) = updated.await?;
    deploys.add(&change.service_id, rollback);
    let client = client::name(&extensions);
    cluster
        .record_change(change, client.to_str().unwrap_or_default())
        .await;
    ok(&response)
}

async fn changes(State(api): State<Api>, params: Params) -> Reply {
    let cluster = &api.backend.cluster;
    ok(&cluster.service_changes(params.required("service")?).await?)
}

async fn schedules(State(api): State<Api>) -> Reply {
    ok(&api.backend.cluster.schedules().await?)
}

async fn logs(
    State(api): State<Api>,
    Extension(version): Extension<ApiVersion>,
    Path(id): Path<String>,
    params: Params,
) -> Reply {
    let (options, details) = (service_log_options(&params)?, params.flag("details"));
    let cluster = &api.backend.cluster;
    let log = cluster.service_logs(&id, options, details).await?;
    Ok(log_response(&api, version, log))
}

fn rollback(text: &str) -> Result<bool> {
    match text {
        "" | "none" => Ok(false),
        "previous" => Ok(true),
        other => Err(Error::invalid(format!(
            "unrecognized rollback option {other}"
        ))),
    }
}

async fn remove(State(api): State<Api>, Path(id): Path<String>) -> Reply {
    api.backend.cluster.service_remove(&id).await?;
    ok_empty()
}
