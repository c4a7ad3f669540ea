//! Sends an image to a node for a container that is no task, keeps the images of services, and gets them back from nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;

use async_trait::async_trait;
use axum::body::{Body, to_bytes};
use axum::http::{Method, Request};
use bytes::Bytes;
use encodings::percent;
use engine::toolkit::{ImageStore, Offer};
use engine_types::id::is_id;
use engine_types::{Error, Result};
use futures_util::future::join_all;
use futures_util::stream::{self, BoxStream, FuturesUnordered};
use futures_util::{StreamExt as _, TryStreamExt as _};
use image_name::Reference;
use serde::Deserialize;
use swarm::images::{Pin, pins_of_services, runs_architecture};
use swarm_wire::pb;
use tokio::time::timeout;

use crate::errors;
use crate::images::Workers;
use crate::node::{Cluster, LocalNode};

const MAX_ANSWER: usize = 4 << 20;
const SEND_TIMEOUT: Duration = Duration::from_secs(2 * 60 * 60);
const LIST_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a node may send nothing of a layer.
const IDLE: Duration = Duration::from_secs(20);
/// The limits for an image that a worker sends: its size, and the time for each layer.
const MAX_FROM_WORKER: u64 = 16 << 30;
const LAYER_TIME: Duration = Duration::from_secs(30 * 60);
/// How many nodes are asked for an image that the managers lack.
const MAX_ASKED: usize = 32;

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct RemoteImage {
    pub id: String,
    pub architecture: String,
    pub repo_digests: Option<Vec<String>>,
}

#[derive(Default, Deserialize)]
struct Refusal {
    message: String,
}

impl Cluster {
    /// Gives a node this manager's image under `reference`, which is a tag, a digest or an id. The node
    /// fetches the layers that it lacks.
    pub async fn send_image(&self, node_id: &str, reference: &str) -> Result<()> {
        let sent = timeout(SEND_TIMEOUT, self.send_and_tag(node_id, reference)).await;
        sent.map_err(|_| Error::unavailable(format!("timed out sending image {reference}")))?
    }

    /// Whether a node runs images of this architecture.
    pub fn node_runs(&self, node_id: &str, architecture: &str) -> Result<bool> {
        let node = self.manager()?.view().nodes.get(node_id).cloned();
        Ok(node.is_none_or(|node| runs(&node, architecture)))
    }

    async fn send_and_tag(&self, node_id: &str, name: &str) -> Result<()> {
        let member = self.node.member().ok_or_else(errors::not_in_swarm)?;
        let reference = Reference::split(name);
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
        if !self.node_runs(node_id, &image.architecture)? {
            return Err(Error::invalid(format!(
                "image {name} is for {}, which node {node_id} does not run",
                image.architecture
            )));
        }
        let _grant = member.context.served_images.grant(node_id, id);
        let mut path = format!("/pontoon/fetch-image?id={id}");
        if reference.digest.is_some() {
            path += &format!("&name={}", percent::encode(name));
        }
        self.image_call(node_id, Method::POST, &path).await?;
        if !image.is_by_id && reference.digest.is_none() {
            let tag = reference.tag.as_deref().unwrap_or("latest");
            let repository = percent::encode(&reference.repository);
            let path = format!("/images/{id}/tag?repo={repository}&tag={tag}");
            self.image_call(node_id, Method::POST, &path).await?;
        }
        Ok(())
    }

    /// The node's side of [`Self::send_image`]. `name` has the digest by which the manager has pulled the image.
    pub async fn fetch_image(&self, id: &str, name: Option<&str>) -> Result<()> {
        if !id.strip_prefix("sha256:").is_some_and(is_id) {
            return Err(Error::invalid(format!("invalid image id {id:?}")));
        }
        let member = self.node.member().ok_or_else(errors::not_in_swarm)?;
        let transfer = member.context.images.fetch(id);
        drop(member);
        transfer.wait().await?;
        match name {
            Some(name) => {
                ImageStore::new(&self.node.engine)
                    .name(id, &Reference::parse(name)?)
                    .await
            }
            None => Ok(()),
        }
    }

    /// Gets an image that a node is known to have, and gives it this name here.
    pub async fn fetch_image_from(&self, node_id: &str, id: &str, name: &str) -> Result<()> {
        let holders = &self.node.image_holders;
        holders.lock().insert(id.to_owned(), node_id.to_owned());
        let fetched = self.fetch_image(id, Some(name)).await;
        holders.lock().remove(id);
        fetched
    }

    /// Lists by each manager's name the services whose pinned images it lacks. It leaves out managers that do not answer.
    pub async fn missing_images(&self) -> Result<BTreeMap<String, BTreeSet<String>>> {
        #[derive(Deserialize)]
        struct Listed {
            #[serde(rename = "Id")]
            id: String,
        }
        let view = &self.manager()?.view();
        let managers = view
            .nodes
            .values()
            .filter(|node| node.role() == pb::NodeRole::Manager);
        let answers = managers.map(|node| async move {
            let listing = self.image_call(&node.id, Method::GET, "/images/json?all=1");
            let listing = timeout(LIST_TIMEOUT, listing).await.ok()?.ok()?;
            let images: Vec<Listed> = serde_json::from_slice(&listing).ok()?;
            let missing = pins_of_services(view)
                .filter(|(_, pin)| images.iter().all(|image| image.id != pin.id));
            let services = BTreeSet::from_iter(missing.map(|(service, _)| service.to_owned()));
            (!services.is_empty())
                .then(|| (swarm::homes::node_name(view, &node.id).to_owned(), services))
        });
        Ok(join_all(Vec::from_iter(answers))
            .await
            .into_iter()
            .flatten()
            .collect())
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

#[async_trait]
impl Workers for Weak<LocalNode> {
    /// Finds a node that has an image although no manager offers it. Those with its tasks are asked first.
    async fn find_image(&self, id: &str, except: &BTreeSet<String>) -> Option<(String, Offer)> {
        let cluster = &Cluster {
            node: self.upgrade()?,
        };
        let view = cluster.manager().ok()?.view();
        let tasks = view
            .tasks
            .values()
            .filter(|task| Pin::of(task.spec.as_ref()).is_some_and(|pin| pin.id == id));
        let holder = cluster.node.image_holders.lock().get(id).cloned();
        let likely = BTreeSet::from_iter(tasks.map(|task| &task.node_id).chain(&holder));
        let mut nodes = Vec::from_iter(
            view.nodes
                .values()
                .map(|node| node.id.clone())
                .filter(|id| !except.contains(id)),
        );
        nodes.sort_by_key(|id| !likely.contains(id));
        nodes.truncate(MAX_ASKED);
        let path = &format!("/pontoon/send-image?id={id}");
        let mut answers = FuturesUnordered::from_iter(nodes.into_iter().map(|node| async move {
            let offer = timeout(LIST_TIMEOUT, cluster.image_call(&node, Method::POST, path))
                .await
                .ok()?
                .ok()?;
            let offer: Offer = serde_json::from_slice(&offer).ok()?;
            (offer.size() <= MAX_FROM_WORKER).then_some((node, offer))
        }));
        while let Some(answer) = answers.next().await {
            if answer.is_some() {
                return answer;
            }
        }
        None
    }

    fn layer_from(
        &self,
        node_id: &str,
        id: &str,
        diff_id: &str,
    ) -> BoxStream<'static, Result<Bytes>> {
        let (node, node_id) = (self.upgrade(), node_id.to_owned());
        let request = Request::post(format!(
            "/pontoon/send-image?id={id}&layer={}",
            percent::encode(diff_id)
        ));
        let silent = |_| Error::unavailable("the node has stopped sending");
        let open = async move {
            let cluster = Cluster {
                node: node.ok_or_else(errors::not_in_swarm)?,
            };
            let request = request.body(Body::empty()).map_err(Error::invalid)?;
            let response = timeout(IDLE, cluster.call(&node_id, request))
                .await
                .map_err(silent)??;
            Ok::<_, Error>(stream::try_unfold(
                response.into_body().into_data_stream(),
                move |mut chunks| async move {
                    let chunk = timeout(IDLE, chunks.try_next()).await.map_err(silent)?;
                    Ok(chunk.map_err(Error::system)?.map(|chunk| (chunk, chunks)))
                },
            ))
        };
        stream::once(open)
            .try_flatten()
            .take_until(tokio::time::sleep(LAYER_TIME))
            .boxed()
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
