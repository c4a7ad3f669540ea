//! Sends an image to a node for a container that is no task, and keeps the images of services.

use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, to_bytes};
use axum::http::{Method, Request};
use bytes::Bytes;
use engine::toolkit::ImageStore;
use engine::toolkit::syntax::Reference;
use engine_types::{Error, Result};
use serde::Deserialize;
use swarm::images::{pins_of_services, runs_architecture};
use swarm_wire::pb;
use tokio::time::timeout;

use crate::errors;
use crate::node::{Cluster, LocalNode};

const MAX_ANSWER: usize = 4 << 20;
const SEND_TIMEOUT: Duration = Duration::from_secs(2 * 60 * 60);

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct RemoteImage {
    pub id: String,
    pub architecture: String,
}

#[derive(Default, Deserialize)]
struct Refusal {
    message: String,
}

impl Cluster {
    /// Gives a node this manager's image under `reference`, which is a tag or an id. The node
    /// fetches the layers that it lacks.
    pub async fn send_image(&self, node_id: &str, reference: &str) -> Result<()> {
        let sent = timeout(SEND_TIMEOUT, self.send_and_tag(node_id, reference)).await;
        sent.map_err(|_| Error::unavailable(format!("timed out sending image {reference}")))?
    }

    async fn send_and_tag(&self, node_id: &str, name: &str) -> Result<()> {
        let member = self.node.member().ok_or_else(errors::not_in_swarm)?;
        let reference = Reference::parse(name)?;
        let image = ImageStore::new(&self.node.engine).describe(name)?;
        let id = &image.id;
        if node_id == member.identity.node_id
            || self
                .image_on(node_id, name)
                .await
                .is_ok_and(|theirs| theirs.id == *id)
        {
            return Ok(());
        }
        if reference.digest.is_some() {
            return Err(Error::invalid(format!(
                "cannot send image {name}: only a registry has an image by its digest"
            )));
        }
        let node = self.manager()?.view().nodes.get(node_id).cloned();
        if node.is_some_and(|node| !runs(&node, &image.architecture)) {
            return Err(Error::invalid(format!(
                "image {name} is for {}, which node {node_id} does not run",
                image.architecture
            )));
        }
        let _grant = member.context.served_images.grant(node_id, id);
        let path = format!("/pontoon/fetch-image?id={id}");
        self.image_call(node_id, Method::POST, &path).await?;
        if !image.is_by_id {
            let tag = reference.tag.as_deref().unwrap_or("latest");
            let path = format!("/images/{id}/tag?repo={}&tag={tag}", reference.repository);
            self.image_call(node_id, Method::POST, &path).await?;
        }
        Ok(())
    }

    /// The node's side of [`Self::send_image`].
    pub async fn fetch_image(&self, id: &str) -> Result<()> {
        if Reference::parse(&format!("image@{id}")).is_err() {
            return Err(Error::invalid(format!("invalid image id {id:?}")));
        }
        let member = self.node.member().ok_or_else(errors::not_in_swarm)?;
        let transfer = member.context.images.fetch(id);
        drop(member);
        transfer.wait().await
    }

    pub(super) async fn image_on(&self, node_id: &str, name: &str) -> Result<RemoteImage> {
        let path = format!("/images/{name}/json");
        let json = self.image_call(node_id, Method::GET, &path).await?;
        serde_json::from_slice(&json).map_err(Error::system)
    }

    async fn image_call(&self, node_id: &str, method: Method, path: &str) -> Result<Bytes> {
        let request = Request::builder().method(method).uri(path);
        let request = request.body(Body::empty()).map_err(Error::invalid)?;
        let (head, body) = self.call(node_id, request).await?.into_parts();
        let body = to_bytes(body, MAX_ANSWER).await.map_err(Error::system)?;
        if head.status.is_success() {
            return Ok(body);
        }
        let refusal: Refusal = serde_json::from_slice(&body).unwrap_or_default();
        Err(Error::system(format!(
            "node {node_id}: {:.500}",
            refusal.message
        )))
    }
}

impl LocalNode {
    /// Protects the images of services from `docker image prune` while this node is a manager.
    pub fn keep_pinned_images(self: &Arc<Self>) {
        let node = Arc::downgrade(self);
        ImageStore::new(&self.engine).keep_images(move |id| {
            let view = node.upgrade()?.manager().ok()?.view();
            let (service, _) = pins_of_services(&view).find(|(_, pin)| pin.id == id)?;
            Some(format!("service {service}"))
        });
    }
}

/// Whether a node runs images of an architecture, as far as it has said.
pub(super) fn runs(node: &pb::Node, architecture: &str) -> bool {
    let platform = node.description.as_ref().and_then(|d| d.platform.as_ref());
    platform.is_none_or(|own| runs_architecture(&own.architecture, architecture))
}
