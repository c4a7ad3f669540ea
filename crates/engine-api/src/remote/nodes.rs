//! The manager's side: sends a client's requests to nodes.

use std::convert::Infallible;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use axum::body::Body;
use axum::extract::{FromRequestParts, Request};
use axum::http::request::Parts;
use axum::http::{HeaderValue, Method, StatusCode, Version, header};
use axum::response::Response;
use engine_types::system::ErrorResponse;
use engine_types::{Error, Result};
use futures_util::{StreamExt as _, future};
use hyper_util::rt::TokioIo;
use serde::de::DeserializeOwned;
use swarm_node::{Cluster, NodeEngine};
use tokio::time::timeout;

use crate::backend::Api;
use crate::client::{self, CLIENT};
use crate::cut_streams::CutStreams;
use crate::version::{ApiVersion, MAX_VERSION};
use crate::{hijack, reply};

/// How long a listing waits for a node.
pub const LISTING_TIMEOUT: Duration = Duration::from_millis(1800);
/// Limits of the JSON from one node, and from all nodes for one listing.
const MAX_ANSWER: usize = 16 << 20;
const MAX_ANSWERS: usize = 256 << 20;

/// Sends requests in the name of one client, with its API version. Targets have no version.
#[derive(Clone)]
pub struct Nodes {
    cluster: Cluster,
    cut_streams: CutStreams,
    client: HeaderValue,
    version: ApiVersion,
}

pub struct Answers<T> {
    pub found: Vec<(NodeEngine, T)>,
    /// The nodes without an answer. Each error names its node.
    pub failed: Vec<(NodeEngine, Error)>,
}

impl FromRequestParts<Api> for Nodes {
    type Rejection = Infallible;

    async fn from_request_parts(parts: &mut Parts, api: &Api) -> Result<Self, Infallible> {
        Ok(Self {
            cluster: api.backend.cluster.clone(),
            cut_streams: api.cut_streams.clone(),
            client: client::name(&parts.extensions),
            version: parts.extensions.get().copied().unwrap_or(MAX_VERSION),
        })
    }
}

impl Nodes {
    /// Sends requests that no client has asked for.
    pub fn of_manager(cluster: &Cluster) -> Self {
        Self {
            cluster: cluster.clone(),
            cut_streams: CutStreams::default(),
            client: HeaderValue::from_static(""),
            version: MAX_VERSION,
        }
    }

    /// Passes a request on to `target` on a node, with its body, and connects both sides if the node
    /// upgrades the connection. Fails only if the node does not answer.
    pub async fn forward(
        &self,
        node_id: &str,
        target: &str,
        mut request: Request,
    ) -> Result<Response> {
        let client = hyper::upgrade::on(&mut request);
        let mut response = self.send(node_id, target, request).await?;
        if response.status() == StatusCode::SWITCHING_PROTOCOLS {
            let node = hyper::upgrade::on(&mut response).await;
            let node = TokioIo::new(node.map_err(Error::unavailable)?);
            let cut_streams = self.cut_streams.clone();
            let path: String = target.split('?').take(1).collect();
            boxed::spawn(hijack::splice(client, node, move || cut_streams.add(&path)));
        }
        response.headers_mut().remove(header::TRANSFER_ENCODING);
        Ok(response)
    }

    pub async fn send(
        &self,
        node_id: &str,
        target: &str,
        mut request: Request,
    ) -> Result<Response> {
        let uri = format!("/v{}{target}", self.version).parse();
        *request.uri_mut() = uri.map_err(Error::invalid)?;
        *request.version_mut() = Version::HTTP_11;
        request.headers_mut().remove(header::EXPECT);
        request.headers_mut().insert(CLIENT, self.client.clone());
        self.cluster.call(node_id, request).await
    }

    /// Sends a request without a body. An error of the node keeps its kind and its text.
    pub async fn ask<T: DeserializeOwned>(
        &self,
        node_id: &str,
        method: Method,
        target: &str,
    ) -> Result<T> {
        let mut request = Request::default();
        *request.method_mut() = method;
        read_json(self.send(node_id, target, request).await?).await
    }

    /// Gets `target` from all nodes at once, within the time for a listing.
    pub async fn ask_all<T: DeserializeOwned>(&self, target: &str) -> Result<Answers<T>> {
        let all = self.cluster.engines()?;
        Ok(self
            .ask_each(LISTING_TIMEOUT, all, Method::GET, target)
            .await)
    }

    /// Sends a request without a body to these nodes at once.
    pub async fn ask_each<T: DeserializeOwned>(
        &self,
        wait: Duration,
        nodes: Vec<NodeEngine>,
        method: Method,
        target: &str,
    ) -> Answers<T> {
        let total = AtomicUsize::new(0);
        let asked = nodes.iter().map(|node| async {
            let answer = async {
                let mut request = Request::default();
                *request.method_mut() = method.clone();
                let response = self.send(&node.id, target, request).await?;
                let named = |e: Error| Error::new(e.kind, format!("{e} (node {})", node.name));
                read_counted(response, &total).await.map_err(named)
            };
            timeout(wait, answer).await.map_err(|_| silence(node))?
        });
        let answers = future::join_all(asked).await;
        let mut found = Vec::new();
        let mut failed = Vec::new();
        for (node, answer) in nodes.into_iter().zip(answers) {
            match answer {
                Ok(answer) => found.push((node, answer)),
                Err(error) => failed.push((node, error)),
            }
        }
        Answers { found, failed }
    }
}

pub fn silence(node: &NodeEngine) -> Error {
    Error::unavailable(format!("node {} does not answer", node.name))
}

/// Reads a node's answer, or its error. An empty body counts as `null`.
pub async fn read_json<T: DeserializeOwned>(response: Response<Body>) -> Result<T> {
    read_counted(response, &AtomicUsize::new(0)).await
}

async fn read_counted<T: DeserializeOwned>(response: Response, total: &AtomicUsize) -> Result<T> {
    let status = response.status();
    let mut chunks = response.into_body().into_data_stream();
    let mut json = Vec::new();
    while let Some(chunk) = chunks.next().await {
        let chunk = chunk.map_err(|e| Error::unavailable(format!("the answer broke off: {e}")))?;
        json.extend_from_slice(&chunk);
        if json.len() > MAX_ANSWER || total.fetch_add(chunk.len(), Ordering::Relaxed) > MAX_ANSWERS
        {
            return Err(Error::unavailable("the answer is too large: use a filter"));
        }
    }
    if !status.is_success() {
        let error: ErrorResponse = serde_json::from_slice(&json).unwrap_or_default();
        let message = error.message.as_deref().unwrap_or(status.as_str());
        return Err(Error::new(reply::kind(status), message));
    }
    let json: &[u8] = if json.is_empty() { b"null" } else { &json };
    serde_json::from_slice(json).map_err(|e| Error::system(format!("invalid answer: {e}")))
}
