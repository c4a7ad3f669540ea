//! Serves this manager's images to the nodes that need them. `images` describes the calls.

use std::sync::{Arc, OnceLock};

use admission::{Clients, Limit, Source};
use axum::Router;
use axum::body::{Body, Bytes};
use axum::extract::Request;
use axum::response::Response;
use axum::routing::post;
use futures_util::StreamExt as _;
use futures_util::stream::BoxStream;
use raft_store::State;
use swarm_wire::pb;
use tonic::Status;

use crate::ext::TaskExt as _;
use crate::homes::Move;
use crate::images::{PATH, Pin, pins_of_services};
use crate::replica::access::{self, ANY_NODE};
use crate::replica::grpc_store::ClusterStore;

/// Each layer takes a thread and a few megabytes.
const LAYERS: Limit = Limit {
    name: "swarm port, layers of images",
    per_source: 8,
    total: 64,
};

/// The images of a manager's engine.
pub trait ImageSource: Send + Sync {
    fn describe(&self, id: &str) -> Result<Vec<u8>, Status>;
    /// Fails for a layer that is not one of the image `id`.
    fn layer(
        &self,
        id: &str,
        diff_id: &str,
    ) -> Result<BoxStream<'static, Result<Bytes, Status>>, Status>;
    /// Whether the node may have the image for a container that is no task.
    fn is_granted(&self, node_id: &str, id: &str) -> bool;
}

/// Empty while the manager starts.
pub(super) type SourceSlot = Arc<OnceLock<Arc<dyn ImageSource>>>;

#[derive(Clone)]
struct ImageService {
    cluster: ClusterStore,
    source: SourceSlot,
    layers: Clients,
}

pub(super) fn add_route(router: Router, cluster: &ClusterStore, source: SourceSlot) -> Router {
    let service = ImageService {
        cluster: cluster.clone(),
        source,
        layers: Clients::new(LAYERS),
    };
    let answer = move |request: Request| {
        std::future::ready(
            service
                .answer(&request)
                .map_or_else(Status::into_http, Response::new),
        )
    };
    router.route(&format!("{PATH}/{{*image}}"), post(answer))
}

impl ImageService {
    fn answer(&self, request: &Request) -> Result<Body, Status> {
        let node_id = access::authorize(&self.cluster, request.extensions(), ANY_NODE)?.node_id;
        let source = self.source.get();
        let source = source.ok_or_else(|| Status::unavailable("the manager is starting"))?;
        let mut parts = request.uri().path().split('/').skip(2);
        let id = parts.next().unwrap_or_default();
        if !needs(&self.cluster.view(), &node_id, id) && !source.is_granted(&node_id, id) {
            return Err(Status::permission_denied(format!(
                "no task of node {node_id} has this image"
            )));
        }
        let Some(diff_id) = parts.next() else {
            return Ok(source.describe(id)?.into());
        };
        let permit = self.layers.admit(Source::Name(node_id.as_str().into()));
        let permit = permit.ok_or_else(|| Status::resource_exhausted("too many transfers"))?;
        let chunks = source.layer(id, diff_id)?.inspect(move |_| {
            let _held = &permit;
        });
        Ok(Body::from_stream(chunks))
    }
}

/// A worker needs the images of its tasks and of those that move to it, and a manager also those of all services.
fn needs(state: &State, node_id: &str, id: &str) -> bool {
    let role = state.nodes.get(node_id).map(|node| node.role());
    if role == Some(pb::NodeRole::Manager) && pins_of_services(state).any(|(_, pin)| pin.id == id) {
        return true;
    }
    if Move::of(state).is_some_and(|own| own.to == node_id && own.images.contains(id)) {
        return true;
    }
    state
        .node_tasks(node_id)
        .filter(|task| task.observed() >= pb::TaskState::Assigned && !task.ended())
        .any(|task| Pin::of(task.spec.as_ref()).is_some_and(|pin| pin.id == id))
}
