//! Sends requests to the Engine API of nodes.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use axum::body::Body;
use axum::extract::Request;
use axum::http::{HeaderName, HeaderValue, Method, Version, header};
use axum::response::Response;
use engine_types::system::ErrorResponse;
use engine_types::{Error, ErrorKind, Result};
use futures_util::{StreamExt as _, future};
use placement::NodeEngine;
use serde::de::DeserializeOwned;
use tokio::time::timeout;

use crate::node::Cluster;

/// The header in which a manager names its client.
pub const CLIENT: HeaderName = HeaderName::from_static("pontoon-client");
/// The wait for a node without whose answer the request fails.
pub const LONG_WAIT: Duration = Duration::from_secs(5);
/// How long a listing waits for a node.
pub const LISTING_TIMEOUT: Duration = Duration::from_millis(1800);
/// Limits of the JSON from one node, and from all nodes for one listing.
const MAX_ANSWER: usize = 16 << 20;
const MAX_ANSWERS: usize = 256 << 20;

/// Sends requests in the name of one client, with its API version. Targets have no version.
#[derive(Clone)]
pub struct NodeClient {
    pub cluster: Cluster,
    /// Empty if no client has asked.
    pub client: HeaderValue,
    pub version: String,
}

pub struct Answers<T> {
    pub found: Vec<(NodeEngine, T)>,
    /// The nodes without an answer. Each error names its node.
    pub failed: Vec<(NodeEngine, Error)>,
}

impl NodeClient {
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
        return Err(Error::new(ErrorKind::of_status(status.as_u16()), message));
    }
    let json: &[u8] = if json.is_empty() { b"null" } else { &json };
    serde_json::from_slice(json).map_err(|e| Error::system(format!("invalid answer: {e}")))
}
