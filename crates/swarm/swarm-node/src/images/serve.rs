//! The engine's images, as this node's manager serves them.

use std::sync::{Arc, Weak};

use bytes::Bytes;
use engine::toolkit::ImageStore;
use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt as _, TryStreamExt as _};
use parking_lot::Mutex;
use swarm::manager::ImageSource;
use tonic::Status;

pub struct ServedImages {
    store: ImageStore,
    grants: Mutex<Vec<Weak<Grant>>>,
}

/// Lets a node fetch an image, until it is dropped.
pub struct Grant {
    node_id: String,
    id: String,
}

impl ServedImages {
    pub fn new(store: ImageStore) -> Self {
        let grants = Mutex::default();
        Self { store, grants }
    }

    pub fn grant(&self, node_id: &str, id: &str) -> Arc<Grant> {
        let grant = Arc::new(Grant {
            node_id: node_id.to_owned(),
            id: id.to_owned(),
        });
        let mut grants = self.grants.lock();
        grants.retain(|grant| grant.strong_count() > 0);
        grants.push(Arc::downgrade(&grant));
        grant
    }
}

impl ImageSource for ServedImages {
    fn describe(&self, id: &str) -> Result<Vec<u8>, Status> {
        let offer = self.store.offer(id);
        let offer = offer.map_err(|error| Status::not_found(error.message))?;
        serde_json::to_vec(&offer).map_err(|error| Status::internal(error.to_string()))
    }

    fn layer(
        &self,
        id: &str,
        diff_id: &str,
    ) -> Result<BoxStream<'static, Result<Bytes, Status>>, Status> {
        let chunks = self.store.send_layer(id, diff_id);
        let mut chunks = chunks.map_err(|error| Status::not_found(error.message))?;
        let chunks = stream::poll_fn(move |context| chunks.poll_recv(context)).map_err(|error| {
            tracing::warn!(%error, "failed to send a layer to a node");
            Status::internal(error.message)
        });
        Ok(chunks.boxed())
    }

    fn is_granted(&self, node_id: &str, id: &str) -> bool {
        let grants = self.grants.lock();
        let mut grants = grants.iter().filter_map(Weak::upgrade);
        grants.any(|grant| grant.node_id == node_id && grant.id == id)
    }
}
