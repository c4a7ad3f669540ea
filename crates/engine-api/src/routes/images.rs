//! `/images`. Image names may contain slashes, so there is one catch-all route per method, and handlers look at the last segment.

use axum::Router;
use axum::extract::{Extension, Path, Request, State};
use axum::http::{HeaderMap, StatusCode};
use axum::response::IntoResponse;
use engine_types::Error;
use image_name::Reference;
use serde_json::json;

use crate::backend::Api;
use crate::body;
use crate::params::Params;
use crate::reply::{Reply, ok, page_not_found};
use crate::routing::{delete, get, post};
use crate::version::ApiVersion;

pub fn routes() -> Router<Api> {
    Router::new()
        .route("/images/json", get(list))
        .route("/images/get", get(save_many))
        .route("/images/create", post(create))
        .route("/images/load", post(load))
        .route("/images/prune", post(prune))
        .route("/images/search", get(search))
        .route(
            "/images/{*name}",
            get(get_by_name)
                .merge(post(post_by_name))
                .merge(delete(remove)),
        )
        .route("/auth", post(log_in))
        .route("/distribution/{*name}", get(distribution))
}

async fn list(State(api): State<Api>, params: Params) -> Reply {
    let mut filters = params.filters()?;
    // Clients before API 1.25 send the reference in a parameter of its own.
    if let Some(reference) = params.optional("filter") {
        let references = filters.0.entry("reference".into()).or_default();
        references.push(reference.to_owned());
    }
    let engine = &api.backend.engine;
    let mut images = engine.images(params.flag("all"), &filters).await?;
    if params.flag("shared-size") {
        engine.add_shared_sizes(&mut images)?;
    }
    ok(&images)
}

/// `GET /images/{name}/json`, `/history` or `/get`.
async fn get_by_name(
    State(api): State<Api>,
    Extension(version): Extension<ApiVersion>,
    Path(path): Path<String>,
    params: Params,
) -> Reply {
    let engine = &api.backend.engine;
    if let Some((name, "json" | "history")) = path.rsplit_once('/') {
        engine.image_check_platform(name, params.text("platform"))?;
    }
    match path.rsplit_once('/') {
        Some((name, "json")) => {
            let image = engine.image_inspect(name).await?;
            let mut shown = json!(image);
            if !version.at_least(44) {
                shown["VirtualSize"] = json!(image.size);
            }
            // Docker's newest versions no longer send this, but docker-compose 1 reads the volumes from it and fails without.
            shown["ContainerConfig"] = json!(image.config);
            ok(&shown)
        }
        Some((name, "history")) => ok(&engine.image_history(name).await?),
        Some((name, "get")) => {
            let chunks = engine
                .image_save(&[name.to_owned()], &platforms(&params, version)?)
                .await?;
            Ok(body::tar(chunks))
        }
        _ => Ok(page_not_found()),
    }
}

async fn save_many(
    State(api): State<Api>,
    Extension(version): Extension<ApiVersion>,
    params: Params,
) -> Reply {
    let names: Vec<String> = params.all("names").map(Into::into).collect();
    Ok(body::tar(
        api.backend
            .engine
            .image_save(&names, &platforms(&params, version)?)
            .await?,
    ))
}

fn platforms(params: &Params, version: ApiVersion) -> Result<Vec<&str>, Error> {
    let platforms: Vec<&str> = params.all("platform").collect();
    if platforms.len() > 1 && !version.at_least(52) {
        return Err(Error::invalid("multiple platform parameters not supported"));
    }
    Ok(platforms)
}

/// `POST /images/{name}/tag` or `/push`.
async fn post_by_name(
    State(api): State<Api>,
    Path(path): Path<String>,
    headers: HeaderMap,
    params: Params,
) -> Reply {
    match path.rsplit_once('/') {
        Some((name, "tag")) => {
            let new = new_name(&params)?;
            api.backend.engine.image_tag(name, &new).await?;
            Ok(StatusCode::CREATED.into_response())
        }
        Some((name, "push")) => {
            let reference = Reference::parse(name)?.with_tag(params.text("tag"))?;
            let reference = reference.to_string();
            let engine = &api.backend.engine;
            engine.image_check_platform(&reference, params.text("platform"))?;
            let lines = engine
                .image_push(&reference, registry_auth(&headers))
                .await?;
            body::progress(lines).await
        }
        _ => Ok(page_not_found()),
    }
}

async fn remove(State(api): State<Api>, Path(name): Path<String>, params: Params) -> Reply {
    for platform in params.all("platforms") {
        api.backend.engine.image_check_platform(&name, platform)?;
    }
    let (force, prune) = (params.flag("force"), !params.flag("noprune"));
    ok(&api.backend.engine.image_remove(&name, force, prune).await?)
}

/// `POST /images/create`: pulls an image (`fromImage`) or imports one (`fromSrc`).
async fn create(
    State(api): State<Api>,
    headers: HeaderMap,
    params: Params,
    request: Request,
) -> Reply {
    let engine = &api.backend.engine;
    if let Some(image) = params.optional("fromImage") {
        // Old clients end a name without a tag with a colon.
        let reference = Reference::parse(image.trim_suffix(':'))?;
        let reference = reference
            .with_tag_or_digest(params.text("tag"))?
            .to_string();
        let lines = engine
            .image_pull(&reference, params.text("platform"), registry_auth(&headers))
            .await?;
        return body::progress(lines).await;
    }
    match params.text("fromSrc") {
        "-" => {
            let chunks = body::chunks(request.into_body());
            let reference = optional_name(&params)?;
            let changes: Vec<String> = params.all("changes").map(Into::into).collect();
            let message = params.text("message");
            let lines = engine.image_import(chunks, &reference, message, &changes, params.text("platform")).await?;
            body::progress(lines).await
        }
        "" => Err(Error::invalid("fromImage or fromSrc must be given").into()),
        _ => Err(Error::not_implemented(
            "importing from a URL is not supported by this engine: download the archive and import it from standard input",
        )
        .into()),
    }
}

/// The user's credentials, which the client sends with each request that needs them.
pub(super) fn registry_auth(headers: &HeaderMap) -> &str {
    let auth = headers.get("x-registry-auth");
    auth.and_then(|value| value.to_str().ok())
        .unwrap_or_default()
}

/// `POST /auth`: `docker login`.
async fn log_in(State(api): State<Api>, request: Request) -> Reply {
    let credentials = body::read_json(request).await?;
    let token = api.backend.engine.registry_login(credentials).await?;
    ok(&json!({"Status": "Login Succeeded", "IdentityToken": token}))
}

async fn search(State(api): State<Api>, headers: HeaderMap, params: Params) -> Reply {
    let limit = match params.text("limit") {
        "" | "0" => 25,
        text => text
            .parse()
            .map_err(|_| Error::invalid(format!("invalid limit {text:?}")))?,
    };
    if limit > 100 {
        let text = format!("limit {limit} is outside the range of [1, 100]");
        return Err(Error::invalid(text).into());
    }
    let (term, filters) = (params.text("term"), params.filters()?);
    let auth = registry_auth(&headers);
    ok(&api
        .backend
        .engine
        .image_search(term, limit, &filters, auth)
        .await?)
}

/// `GET /distribution/{name}/json`: digest and platforms of an image in its registry, or else the id of a manager's build.
async fn distribution(
    State(api): State<Api>,
    Path(path): Path<String>,
    headers: HeaderMap,
) -> Reply {
    let Some(name) = path.strip_suffix("/json") else {
        return Ok(page_not_found());
    };
    let backend = &api.backend;
    let found = backend
        .engine
        .image_distribution(name, registry_auth(&headers))
        .await;
    let client = headers.get(axum::http::header::USER_AGENT);
    let is_cli = client.is_some_and(|client| client.as_bytes().starts_with(b"Docker-Client/"));
    ok(&found.or_else(|error| backend.cluster.describe_build(name, is_cli).ok_or(error))?)
}

/// Joins the parameters `repo` and `tag` of a request that gives an image a name.
fn new_name(params: &Params) -> Result<String, Error> {
    let reference = Reference::parse(params.text("repo"))?;
    if reference.digest.is_some() {
        return Err(Error::invalid("cannot import digest reference"));
    }
    Ok(reference.with_tag(params.text("tag"))?.tagged())
}

/// Returns the [`new_name`] of a request that may leave the image without a name.
pub fn optional_name(params: &Params) -> Result<String, Error> {
    match params.text("repo") {
        "" => Ok(String::new()),
        _ => new_name(params),
    }
}

async fn load(
    State(api): State<Api>,
    Extension(version): Extension<ApiVersion>,
    params: Params,
    request: Request,
) -> Reply {
    let chunks = body::chunks(request.into_body());
    let lines = api
        .backend
        .engine
        .image_load(chunks, &platforms(&params, version)?)
        .await?;
    // As in Docker, a faulty archive is a message: clients look for it there.
    Ok(body::messages(lines).await)
}

async fn prune(State(api): State<Api>, params: Params) -> Reply {
    // The endpoint of the whole swarm adds this parameter.
    let used_elsewhere = Vec::from_iter(params.all("pontoon-keep"));
    let (deleted, reclaimed) = api
        .backend
        .engine
        .image_prune(&params.filters()?, &used_elsewhere)
        .await?;
    let deleted = Some(deleted).filter(|deleted| !deleted.is_empty());
    ok(&json!({"ImagesDeleted": deleted, "SpaceReclaimed": reclaimed}))
}
