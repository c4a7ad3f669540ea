//! `/plugins`. Names may contain slashes, so there is one catch-all route per method, and handlers look at the last segment.

use axum::Router;
use axum::extract::{Path, Request, State};
use axum::http::{HeaderMap, HeaderValue};
use engine::Progress;
use engine_types::plugin::Privilege;

use super::images::registry_auth;
use crate::backend::Api;
use crate::body::{self, Json};
use crate::params::Params;
use crate::reply::{Reply, no_content, ok, ok_empty, page_not_found};
use crate::routing::{delete, get, post};

pub fn routes() -> Router<Api> {
    // A plugin may have the name of a route.
    let remove_named = |name: &'static str| {
        delete(async move |api, params| remove(api, Path(name.to_owned()), params).await)
    };
    Router::new()
        .route("/plugins", get(list))
        .route(
            "/plugins/privileges",
            get(privileges).merge(remove_named("privileges")),
        )
        .route("/plugins/pull", post(pull).merge(remove_named("pull")))
        .route(
            "/plugins/create",
            post(create).merge(remove_named("create")),
        )
        .route(
            "/plugins/{*name}",
            get(inspect).merge(post(post_by_name)).merge(delete(remove)),
        )
}

async fn list(State(api): State<Api>, params: Params) -> Reply {
    ok(&api.backend.engine.plugins(&params.filters()?)?)
}

async fn inspect(State(api): State<Api>, Path(path): Path<String>) -> Reply {
    match path.strip_suffix("/json") {
        Some(name) => ok(&api.backend.engine.plugin(name)?),
        None => Ok(page_not_found()),
    }
}

async fn privileges(State(api): State<Api>, headers: HeaderMap, params: Params) -> Reply {
    let engine = &api.backend.engine;
    ok(&engine
        .plugin_privileges(params.text("remote"), registry_auth(&headers))
        .await?)
}

async fn pull(
    State(api): State<Api>,
    headers: HeaderMap,
    params: Params,
    Json(granted): Json<Option<Vec<Privilege>>>,
) -> Reply {
    let granted = granted.unwrap_or_default();
    let engine = &api.backend.engine;
    let pulled = engine.plugin_pull(
        params.text("remote"),
        params.text("name"),
        &granted,
        registry_auth(&headers),
    );
    named_progress(pulled.await?).await
}

async fn create(State(api): State<Api>, params: Params, request: Request) -> Reply {
    let archive = body::chunks(request.into_body());
    api.backend
        .engine
        .plugin_create(params.text("name"), archive)
        .await?;
    no_content()
}

/// `POST /plugins/{name}/enable`, `/disable`, `/set`, `/upgrade` or `/push`.
async fn post_by_name(
    State(api): State<Api>,
    Path(path): Path<String>,
    headers: HeaderMap,
    params: Params,
    request: Request,
) -> Reply {
    let engine = &api.backend.engine;
    let auth = registry_auth(&headers);
    match path.rsplit_once('/') {
        Some((name, "enable")) => {
            engine
                .plugin_enable(name, params.number("timeout")?.unwrap_or(0))
                .await?;
            ok_empty()
        }
        Some((name, "disable")) => {
            engine.plugin_disable(name, params.flag("force")).await?;
            ok_empty()
        }
        Some((name, "set")) => {
            let assignments: Option<Vec<String>> = body::read_json(request).await?;
            engine
                .plugin_set(name, &assignments.unwrap_or_default())
                .await?;
            no_content()
        }
        Some((name, "upgrade")) => {
            let granted: Option<Vec<Privilege>> = body::read_json(request).await?;
            let granted = granted.unwrap_or_default();
            named_progress(
                engine
                    .plugin_upgrade(name, params.text("remote"), &granted, auth)
                    .await?,
            )
            .await
        }
        Some((name, "push")) => body::progress(engine.plugin_push(name, auth)?).await,
        _ => Ok(page_not_found()),
    }
}

async fn remove(State(api): State<Api>, Path(name): Path<String>, params: Params) -> Reply {
    api.backend
        .engine
        .plugin_remove(&name, params.flag("force"))
        .await?;
    ok_empty()
}

/// Clients read the plugin's name from a header, and use it to enable the plugin.
async fn named_progress((name, lines): (String, Progress)) -> Reply {
    let mut response = body::progress(lines).await?;
    if let Ok(name) = HeaderValue::from_str(&name) {
        response.headers_mut().insert("docker-plugin-name", name);
    }
    Ok(response)
}
