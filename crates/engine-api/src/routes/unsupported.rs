//! Docker's routes that the engine does not support. Each fails with a message that says so, and where possible what to do instead.

use axum::Router;
use axum::extract::Path;
use axum::routing::MethodRouter;
use engine_types::Error;

use crate::backend::Api;
use crate::reply::{Reply, ok};
use crate::routing::{delete, get};

const CHECKPOINT: &str = "checkpoints are not supported by this engine";
const MANAGED_PLUGIN: &str = "managed plugins are not supported by this engine: run the plugin as a service or in a container, with its \
     socket in /run/docker/plugins";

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
        .route("/plugins", get(async || ok(&[(); 0])))
        .route("/plugins/privileges", refuse_get(MANAGED_PLUGIN))
        .route(
            "/plugins/{*name}",
            get(plugin)
                .post(async || refused(MANAGED_PLUGIN))
                .delete(plugin),
        )
}

fn refused(text: &str) -> Reply {
    Err(Error::not_implemented(text).into())
}

async fn plugin(Path(path): Path<String>) -> Reply {
    let name = path.strip_suffix("/json").unwrap_or(&path);
    Err(Error::not_found(format!("plugin {name:?} not found")).into())
}
