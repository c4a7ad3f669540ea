//! Long-running requests about a container: attach, logs, wait, export, and copying files.

use std::convert::Infallible;

use axum::Router;
use axum::body::Body;
use axum::extract::ws::WebSocketUpgrade;
use axum::extract::ws::rejection::WebSocketUpgradeRejection;
use axum::extract::{Extension, Path, Request, State};
use axum::http::{HeaderName, HeaderValue, header};
use axum::response::{IntoResponse, Response};
use engine::{Attached, LogOptions, WaitCondition};
use engine_types::container::{WaitExitError, WaitResponse};
use engine_types::{Error, Result};
use futures_util::StreamExt;

use crate::backend::Api;
use crate::body;
use crate::detach::DetachKeys;
use crate::framing::Framing;
use crate::hijack::{self, Hijack};
use crate::params::Params;
use crate::reply::{Reply, ok_empty};
use crate::routing::{get, head, post, put};
use crate::version::ApiVersion;
use crate::websocket;

const PATH_STAT: HeaderName = HeaderName::from_static("x-docker-container-path-stat");

/// Websocket messages are kept in memory as a whole.
const MAX_MESSAGE: usize = 4 << 20;

pub fn routes() -> Router<Api> {
    Router::new()
        .route("/containers/{id}/attach", post(attach))
        .route("/containers/{id}/attach/ws", get(attach_websocket))
        .route("/containers/{id}/logs", get(logs))
        .route("/containers/{id}/wait", post(wait))
        .route("/containers/{id}/export", get(export))
        .route(
            "/containers/{id}/archive",
            get(archive_get)
                .merge(head(archive_head))
                .merge(put(archive_put)),
        )
}

async fn attach(
    State(api): State<Api>,
    Extension(version): Extension<ApiVersion>,
    Path(id): Path<String>,
    params: Params,
    mut request: Request,
) -> Reply {
    let keys = DetachKeys::parse(params.text("detachKeys"))?;
    let hijack = Hijack::new(&mut request, version);
    // Attach before responding: the client may start the container as soon as it gets the response.
    let attached = attach_to(&api, &id, &params).await?;
    let framing = Framing { tty: attached.tty };
    let ready = std::future::ready(attached);
    Ok(hijack.connect(framing, keys, ready).await)
}

async fn attach_websocket(
    State(api): State<Api>,
    Path(id): Path<String>,
    params: Params,
    upgrade: std::result::Result<WebSocketUpgrade, WebSocketUpgradeRejection>,
) -> Reply {
    let upgrade = upgrade.map_err(|rejection| Error::invalid(rejection.body_text()))?;
    let keys = DetachKeys::parse(params.text("detachKeys"))?;
    let attached = attach_to(&api, &id, &params).await?;
    let upgrade = upgrade.max_message_size(MAX_MESSAGE);
    Ok(upgrade.on_upgrade(|socket| websocket::connect(socket, attached, keys)))
}

async fn attach_to(api: &Api, id: &str, params: &Params) -> Result<Attached> {
    let flag = |key| params.flag(key);
    let (stdin, stdout, stderr) = (flag("stdin"), flag("stdout"), flag("stderr"));
    let engine = &api.backend.engine;
    engine
        .attach(id, stdin, stdout, stderr, flag("logs"), flag("stream"))
        .await
}

async fn logs(
    State(api): State<Api>,
    Extension(version): Extension<ApiVersion>,
    Path(id): Path<String>,
    params: Params,
) -> Reply {
    let log = api.backend.engine.logs(&id, log_options(&params)?).await?;
    Ok(log_response(&api, version, log))
}

/// Streams a log until it ends or the server stops.
pub fn log_response(api: &Api, version: ApiVersion, log: Attached) -> Response {
    let framing = Framing { tty: log.tty };
    let content_type = framing.content_type(version);
    let lines = hijack::output(log.output, framing).take_until(api.stop.clone().cancelled_owned());
    body::bytes(content_type, lines)
}

/// Parses the parameters of a service's log. Unlike for containers, Docker refuses an invalid `tail`.
pub fn service_log_options(params: &Params) -> Result<LogOptions> {
    let options = log_options(params)?;
    match params.text("tail") {
        "" | "all" => Ok(options),
        text if text.parse::<i64>().is_ok_and(|lines| lines < 0) => {
            Err(Error::invalid("negative tail values not supported"))
        }
        _ if options.tail.is_none() => Err(Error::invalid(
            "tail value must be a positive integer or \"all\"",
        )),
        _ => Ok(options),
    }
}

fn log_options(params: &Params) -> Result<LogOptions> {
    let (stdout, stderr) = (params.flag("stdout"), params.flag("stderr"));
    if !stdout && !stderr {
        return Err(Error::invalid(
            "Bad parameters: you must choose at least one stream",
        ));
    }
    Ok(LogOptions {
        stdout,
        stderr,
        follow: params.flag("follow"),
        timestamps: params.flag("timestamps"),
        details: params.flag("details"),
        since: params.timestamp("since")?,
        until: params.timestamp("until")?,
        // As in Docker, an invalid number means all lines.
        tail: params.text("tail").parse().ok(),
    })
}

/// Sends the headers at once: clients start the container only when they know that the daemon is waiting for its end.
async fn wait(State(api): State<Api>, Path(id): Path<String>, params: Params) -> Reply {
    let condition = match params.text("condition") {
        "" | "not-running" => WaitCondition::NotRunning,
        "next-exit" => WaitCondition::NextExit,
        "removed" => WaitCondition::Removed,
        other => return Err(Error::invalid(format!("invalid condition: {other:?}")).into()),
    };
    let end = api.backend.engine.wait(&id, condition).await?;
    let line = async {
        let response = end.await.unwrap_or_else(|_| WaitResponse {
            error: Some(WaitExitError {
                message: "the engine stopped".into(),
            }),
            status_code: -1,
        });
        let mut line = serde_json::to_vec(&response).unwrap_or_default();
        line.push(b'\n');
        Ok::<_, Infallible>(line)
    };
    let body = Body::from_stream(futures_util::stream::once(line));
    Ok(([(header::CONTENT_TYPE, "application/json")], body).into_response())
}

async fn export(State(api): State<Api>, Path(id): Path<String>) -> Reply {
    Ok(body::tar(api.backend.engine.export(&id).await?))
}

async fn archive_get(State(api): State<Api>, Path(id): Path<String>, params: Params) -> Reply {
    let (stat, chunks) = api.backend.engine.archive_get(&id, path(&params)?).await?;
    with_stat(body::tar(chunks), &stat)
}

async fn archive_head(State(api): State<Api>, Path(id): Path<String>, params: Params) -> Reply {
    let (stat, _) = api.backend.engine.archive_get(&id, path(&params)?).await?;
    with_stat(ok_empty()?, &stat)
}

fn with_stat(mut response: Response, stat: &str) -> Reply {
    let stat = HeaderValue::from_str(stat).map_err(Error::system)?;
    response.headers_mut().insert(PATH_STAT, stat);
    Ok(response)
}

async fn archive_put(
    State(api): State<Api>,
    Path(id): Path<String>,
    params: Params,
    request: Request,
) -> Reply {
    let as_user = params.flag("copyUIDGID");
    let keep_folders = params.flag("noOverwriteDirNonDir");
    let chunks = body::chunks(request.into_body());
    api.backend
        .engine
        .archive_put(&id, path(&params)?, as_user, keep_folders, chunks)
        .await?;
    ok_empty()
}

fn path(params: &Params) -> Result<&str> {
    params
        .optional("path")
        .ok_or_else(|| Error::invalid("bad parameter: path cannot be empty"))
}
