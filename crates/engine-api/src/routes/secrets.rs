//! `/secrets` and `/configs`.

use axum::Router;
use axum::extract::{Path, State};
use engine_types::swarm::{ConfigCreateResponse, ConfigSpec, SecretCreateResponse, SecretSpec};

use crate::backend::Api;
use crate::body::Json;
use crate::params::Params;
use crate::reply::{Reply, created, no_content, ok, ok_empty};
use crate::routing::{delete, get, post};

pub fn routes() -> Router<Api> {
    Router::new()
        .route("/secrets", get(secrets))
        .route("/secrets/create", post(secret_create))
        .route("/secrets/{id}", get(secret).merge(delete(secret_remove)))
        .route("/secrets/{id}/update", post(secret_update))
        .route("/configs", get(configs))
        .route("/configs/create", post(config_create))
        .route("/configs/{id}", get(config).merge(delete(config_remove)))
        .route("/configs/{id}/update", post(config_update))
}

async fn secrets(State(api): State<Api>, params: Params) -> Reply {
    ok(&api.backend.cluster.secrets(&params.filters()?).await?)
}

async fn secret(State(api): State<Api>, Path(id): Path<String>) -> Reply {
    ok(&api.backend.cluster.secret(&id).await?)
}

async fn secret_create(State(api): State<Api>, Json(spec): Json<SecretSpec>) -> Reply {
    let id = api.backend.cluster.secret_create(spec).await?;
    created(&SecretCreateResponse { id })
}

async fn secret_update(
    State(api): State<Api>,
    Path(id): Path<String>,
    params: Params,
    Json(spec): Json<SecretSpec>,
) -> Reply {
    let version = params.version("secret")?;
    api.backend
        .cluster
        .secret_update(&id, version, spec)
        .await?;
    ok_empty()
}

async fn secret_remove(State(api): State<Api>, Path(id): Path<String>) -> Reply {
    api.backend.cluster.secret_remove(&id).await?;
    no_content()
}

async fn configs(State(api): State<Api>, params: Params) -> Reply {
    ok(&api.backend.cluster.configs(&params.filters()?).await?)
}

async fn config(State(api): State<Api>, Path(id): Path<String>) -> Reply {
    ok(&api.backend.cluster.config(&id).await?)
}

async fn config_create(State(api): State<Api>, Json(spec): Json<ConfigSpec>) -> Reply {
    let id = api.backend.cluster.config_create(spec).await?;
    created(&ConfigCreateResponse { id })
}

async fn config_update(
    State(api): State<Api>,
    Path(id): Path<String>,
    params: Params,
    Json(spec): Json<ConfigSpec>,
) -> Reply {
    let version = params.version("config")?;
    api.backend
        .cluster
        .config_update(&id, version, spec)
        .await?;
    ok_empty()
}

async fn config_remove(State(api): State<Api>, Path(id): Path<String>) -> Reply {
    api.backend.cluster.config_remove(&id).await?;
    no_content()
}
