//! The routes: a module for each kind of object, and one for requests that are not supported.

mod anywhere;
mod build;
mod buildkit;
mod containers;
mod disk_usage;
mod exec;
mod forward;
mod images;
pub mod inventory;
mod leaving;
pub mod networking;
mod networks;
mod plugins;
pub(crate) mod pontoon;
mod secrets;
mod services;
mod stats;
mod streams;
mod swarm;
mod swarm_data;
mod system;
mod unsupported;
mod volumes;

use axum::Router;

use crate::backend::Api;
use crate::reply::page_not_found;

/// Returns all routes. Their paths have no API version: the middleware takes it off first.
pub fn router() -> Router<Api> {
    Router::new()
        .merge(anywhere::routes())
        .merge(build::routes())
        .merge(buildkit::routes())
        .merge(containers::routes())
        .merge(disk_usage::routes())
        .merge(exec::routes())
        .merge(forward::routes())
        .merge(images::routes())
        .merge(inventory::routes())
        .merge(leaving::routes())
        .merge(networking::routes())
        .merge(networks::routes())
        .merge(plugins::routes())
        .merge(pontoon::routes())
        .merge(secrets::routes())
        .merge(services::routes())
        .merge(stats::routes())
        .merge(streams::routes())
        .merge(swarm::routes())
        .merge(swarm_data::routes())
        .merge(system::routes())
        .merge(unsupported::routes())
        .merge(volumes::routes())
        .fallback(|| async { page_not_found() })
        .method_not_allowed_fallback(|| async { page_not_found() })
}

#[cfg(test)]
mod tests {
    #[test]
    fn routes_do_not_overlap() {
        // axum panics on overlapping paths when the router is built.
        drop(super::router());
    }
}
