//! Docker's routes that the engine does not support. Each fails with a message that says so, and where possible what to do instead.

use axum::Router;
use axum::routing::MethodRouter;
use engine_types::Error;

use crate::backend::Api;
use crate::reply::Reply;
use crate::routing::{delete, get};

const CHECKPOINT: &str = "checkpoints are not supported by this engine";

pub fn routes() -> Router<Api> {
    let refuse_get = |text: &'static str| -> MethodRouter<Api> { get(async move || refused(text)) };
    Router::new()
        .route(
            "/containers/{id}/checkpoints",
            refuse_get(CHECKPOINT).post(async || refused(CHECKPOINT)),
        )
        .route(
            "/containers/{id}/checkpoints/{checkpoint}",
            delete(async || refused(CHECKPOINT)),
        )
}

fn refused(text: &str) -> Reply {
    Err(Error::not_implemented(text).into())
}
