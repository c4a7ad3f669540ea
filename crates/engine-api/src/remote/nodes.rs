//! The manager's side: sends a client's requests to nodes.

use std::convert::Infallible;
use std::ops::Deref;

use axum::extract::{FromRequestParts, Request};
use axum::http::request::Parts;
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::Response;
use engine_types::{Error, Result};
use hyper_util::rt::TokioIo;
use swarm_node::Cluster;
use swarm_node::remote::NodeClient;

use crate::backend::Api;
use crate::cut_streams::CutStreams;
use crate::version::MAX_VERSION;
use crate::{client, hijack};

/// Sends requests in the name of the client, with its API version.
#[derive(Clone)]
pub struct Nodes {
    client: NodeClient,
    cut_streams: CutStreams,
}

impl FromRequestParts<Api> for Nodes {
    type Rejection = Infallible;

    async fn from_request_parts(parts: &mut Parts, api: &Api) -> Result<Self, Infallible> {
        let version = parts.extensions.get().unwrap_or(&MAX_VERSION);
        Ok(Self {
            client: NodeClient {
                cluster: api.backend.cluster.clone(),
                client: client::name(&parts.extensions),
                version: version.to_string(),
            },
            cut_streams: api.cut_streams.clone(),
        })
    }
}

impl Deref for Nodes {
    type Target = NodeClient;

    fn deref(&self) -> &NodeClient {
        &self.client
    }
}

/// Returns a client for requests that no user has asked for.
pub fn manager_client(cluster: &Cluster) -> NodeClient {
    NodeClient {
        cluster: cluster.clone(),
        client: HeaderValue::from_static(""),
        version: MAX_VERSION.to_string(),
    }
}

impl Nodes {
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
}
