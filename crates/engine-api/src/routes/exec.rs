//! `docker exec`: additional processes in a container.

use axum::Router;
use axum::extract::{Extension, Path, Request, State};
use engine_types::Error;
use engine_types::container::{ExecCreateResponse, ExecOptions, ExecStartOptions};

use super::containers::terminal_size;
use crate::backend::Api;
use crate::body::{self, Json};
use crate::detach::DetachKeys;
use crate::framing::Framing;
use crate::hijack::Hijack;
use crate::params::Params;
use crate::reply::{Reply, created, ok, ok_empty};
use crate::routing::{get, post};
use crate::version::ApiVersion;

pub fn routes() -> Router<Api> {
    Router::new()
        .route("/containers/{id}/exec", post(create))
        .route("/exec/{id}/start", post(start))
        .route("/exec/{id}/resize", post(resize))
        .route("/exec/{id}/json", get(inspect))
}

async fn create(
    State(api): State<Api>,
    Path(id): Path<String>,
    Json(options): Json<ExecOptions>,
) -> Reply {
    if options.cmd.as_ref().is_none_or(Vec::is_empty) {
        return Err(Error::invalid("No exec command specified").into());
    }
    DetachKeys::parse(&options.detach_keys)?;
    let id = api.backend.engine.exec_create(&id, options).await?;
    created(&ExecCreateResponse { id })
}

async fn start(
    State(api): State<Api>,
    Extension(version): Extension<ApiVersion>,
    Path(id): Path<String>,
    mut request: Request,
) -> Reply {
    let hijack = Hijack::new(&mut request, version);
    let options: ExecStartOptions = body::read_json(request).await?;
    let exec = api.backend.engine.exec_claim(&id)?;
    if options.detach {
        exec.start_detached().await?;
        return ok_empty();
    }
    let keys = DetachKeys::parse(exec.detach_keys())?;
    let framing = Framing { tty: options.tty };
    let size = options
        .console_size
        .filter(|_| options.tty && version.at_least(42));
    let start = exec.start(options.tty, size);
    Ok(hijack.connect(framing, keys, start).await)
}

async fn resize(State(api): State<Api>, Path(id): Path<String>, params: Params) -> Reply {
    let (height, width) = terminal_size(&params)?;
    api.backend.engine.exec_resize(&id, height, width).await?;
    ok_empty()
}

async fn inspect(State(api): State<Api>, Path(id): Path<String>) -> Reply {
    ok(&api.backend.engine.exec_inspect(&id).await?)
}
