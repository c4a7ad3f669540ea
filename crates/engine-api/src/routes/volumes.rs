//! `/volumes`.

use axum::Router;
use axum::extract::{Extension, Path, State};
use engine_types::Error;
use engine_types::volume::CreateRequest;
use swarm_node::Asker;

use super::inventory::PLUGIN_SEARCH;
use crate::backend::Api;
use crate::body::Json;
use crate::params::Params;
use crate::reply::{Reply, created, no_content, ok};
use crate::routing::{delete, get, post, put};
use crate::version::ApiVersion;

pub fn routes() -> Router<Api> {
    Router::new()
        .route("/volumes", get(list))
        .route("/volumes/create", post(create))
        .route("/volumes/prune", post(prune))
        .route(
            "/volumes/{*name}",
            get(inspect).merge(put(update)).merge(delete(remove)),
        )
}

async fn list(State(api): State<Api>, manager: Option<Extension<Asker>>, params: Params) -> Reply {
    let engine = &api.backend.engine;
    let filters = params.filters()?;
    if manager.is_some() {
        return ok(&engine.volumes_within(&filters, PLUGIN_SEARCH).await?);
    }
    ok(&engine.volumes(&filters).await?)
}

async fn create(State(api): State<Api>, Json(request): Json<CreateRequest>) -> Reply {
    if request.cluster_volume_spec.is_some() {
        let text = "cluster volumes are not supported: create a volume on each node";
        return Err(Error::not_implemented(text).into());
    }
    created(&api.backend.engine.volume_create(request).await?)
}

async fn inspect(State(api): State<Api>, Path(name): Path<String>) -> Reply {
    ok(&api.backend.engine.volume(&name).await?)
}

/// Only cluster volumes can be updated, and the engine has none.
async fn update() -> Reply {
    let text = "volume update only valid for cluster volumes, but swarm is unavailable";
    Err(Error::unavailable(text).into())
}

async fn remove(State(api): State<Api>, Path(name): Path<String>, params: Params) -> Reply {
    let force = params.flag("force");
    api.backend.engine.volume_remove(&name, force).await?;
    no_content()
}

async fn prune(
    State(api): State<Api>,
    Extension(version): Extension<ApiVersion>,
    params: Params,
) -> Reply {
    let mut filters = params.filters()?;
    // Before API 1.42, pruning was not limited to anonymous volumes.
    if !version.at_least(42) {
        filters.0.insert("all".into(), vec!["true".into()]);
    }
    ok(&api.backend.cluster.volume_prune(&filters).await?)
}
