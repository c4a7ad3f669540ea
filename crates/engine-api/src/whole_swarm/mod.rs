//! The endpoint on which the whole swarm is one engine.
//!
//! A listing asks all nodes and merges their answers. A request about one object
//! goes to the node that the index names, and the crate `placement` chooses that of a new container.
//! This manager answers the rest, such as builds and services.

mod container_list;
mod containers;
mod create;
mod events;
mod find;
mod image_users;
mod images;
mod info;
mod listing;
mod messages;
mod names;
mod networks;
mod pull;
mod totals;
mod volumes;

use axum::extract::{Request, State};
use axum::middleware::{self, Next};
use axum::{Extension, Router};

use self::messages::Local;
use crate::backend::Api;
use crate::reply::Reply;

/// Returns the endpoint's routes. `local` has those of this node.
pub fn router(api: Api, local: Router) -> Router {
    Router::new()
        .merge(container_list::routes())
        .merge(containers::routes())
        .merge(create::routes())
        .merge(events::routes())
        .merge(images::routes())
        .merge(info::routes())
        .merge(networks::routes())
        .merge(totals::routes())
        .merge(volumes::routes())
        .fallback(answer_here)
        .method_not_allowed_fallback(answer_here)
        .layer(Extension(Local(local)))
        .layer(middleware::from_fn_with_state(api.clone(), require_manager))
        .with_state(api)
}

async fn answer_here(Extension(local): Extension<Local>, request: Request) -> Reply {
    Ok(local.answer(request).await)
}

/// Lets a client agree on the API version first, so that it shows the reason.
async fn require_manager(State(api): State<Api>, request: Request, next: Next) -> Reply {
    if !matches!(request.uri().path(), "/_ping" | "/version") {
        let context = "only a manager serves the whole swarm, so use this node's usual socket";
        api.backend
            .cluster
            .engines()
            .map_err(|error| error.context(context))?;
    }
    Ok(next.run(request).await)
}
