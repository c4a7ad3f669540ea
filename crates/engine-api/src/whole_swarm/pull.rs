//! `docker pull` for all active nodes. The user's registry password stays on this manager.

use axum::extract::{Extension, Request, State};
use axum::http::{HeaderValue, Method};
use engine::Engine;
use engine_types::{Error, Result};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _, stream};
use image_name::Reference;
use serde_json::{Value, json};
use swarm_node::NodeEngine;
use swarm_node::remote::{LONG_WAIT, lines, read_json, silence};
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::listing::WORK_TIMEOUT;
use super::messages::{Local, target, text};
use crate::backend::Api;
use crate::body;
use crate::params::Params;
use crate::remote::Nodes;
use crate::reply::Reply;

const AUTH: &str = "x-registry-auth";

/// One pull, as the other nodes need it.
#[derive(Clone)]
struct Pull {
    api: Api,
    nodes: Nodes,
    /// The request's path and query.
    target: String,
    reference: Reference,
    /// The header with the user's credentials, if there are any.
    secret: Option<String>,
}

/// Returns the request's header with credentials, unless it has no secret.
pub(super) fn secret(request: &Request) -> Option<String> {
    let auth = request.headers().get(AUTH)?.to_str().ok()?;
    Engine::is_registry_secret(auth).then(|| auth.to_owned())
}

/// Shows the progress here, and one line for each other node.
pub(super) async fn pull(
    State(api): State<Api>,
    Extension(local): Extension<Local>,
    nodes: Nodes,
    params: Params,
    request: Request,
) -> Reply {
    let target = target(request.uri());
    let secret = secret(&request);
    let response = local.answer(request).await;
    if !response.status().is_success() {
        return Ok(response);
    }
    let Some(image) = params.optional("fromImage") else {
        return Ok(response);
    };
    let mut engines = api.backend.cluster.engines()?;
    engines.retain(|node| !node.is_own && node.availability == "active");
    let pull = Pull {
        api,
        nodes,
        target,
        reference: Reference::parse(image.trim_suffix(':'))?
            .with_tag_or_digest(params.text("tag"))?,
        secret,
    };
    // The receiver learns whether the pull here has ended without an error.
    let (ended, has_ended) = oneshot::channel();
    let mut ended = Some(ended);
    let own = lines(response).map(Some).chain(stream::iter([None]));
    let own = own.filter_map(move |line| {
        match &line {
            Some(line) if line.get("error").is_some() => ended = None,
            Some(_) => {}
            None => {
                if let Some(ended) = ended.take() {
                    // This fails if the client has gone.
                    let _ = ended.send(());
                }
            }
        }
        std::future::ready(line)
    });
    let has_ended = has_ended.shared();
    let others = engines.into_iter().map(|node| {
        let pull = pull.clone();
        let has_ended = has_ended.clone();
        async move {
            if pull.secret.is_some() {
                has_ended.await.ok()?;
            }
            let pulled = timeout(WORK_TIMEOUT, pull.bring_to(&node)).await;
            let status = match pulled.unwrap_or_else(|_| Err(silence(&node))) {
                Ok(status) => format!("{}: {status}", node.name),
                Err(error) => format!("WARNING: not pulled on {}: {error}", node.name),
            };
            Some(json!({"status": status}))
        }
    });
    let others = FuturesUnordered::from_iter(others).filter_map(std::future::ready);
    Ok(body::json_lines(stream::select(own, others)))
}

impl Pull {
    /// Returns a line about the result.
    async fn bring_to(&self, node: &NodeEngine) -> Result<String> {
        let awake = self.nodes.ask::<Value>(&node.id, Method::GET, "/version");
        timeout(LONG_WAIT, awake)
            .await
            .map_err(|_| silence(node))??;
        let Some(secret) = &self.secret else {
            return self.pull_on(node, "").await;
        };
        let engine = &self.api.backend.engine;
        let cluster = &self.api.backend.cluster;
        let repository = &self.reference.repository;
        let name = self.reference.to_string();
        // Without a tag, the request is for all tags.
        if self.reference.tag.is_some() || self.reference.digest.is_some() {
            let image =
                serde_json::to_value(engine.image_inspect(&name).await?).map_err(Error::system)?;
            if cluster.node_runs(&node.id, text(&image, "Architecture"))? {
                cluster.send_image(&node.id, &name).await?;
                let digests = image["RepoDigests"].as_array().into_iter().flatten();
                for digest in digests.filter_map(Value::as_str) {
                    if Reference::split(digest).repository == *repository {
                        cluster.send_image(&node.id, digest).await?;
                    }
                }
                return Ok(format!("Got {name} from this manager"));
            }
        }
        let token = engine.registry_pull_header(repository, secret).await?;
        self.pull_on(node, &token).await
    }

    /// Returns the node's last message.
    async fn pull_on(&self, node: &NodeEngine, auth: &str) -> Result<String> {
        let mut request = Request::default();
        *request.method_mut() = Method::POST;
        let auth = HeaderValue::from_str(auth).map_err(Error::system)?;
        request.headers_mut().insert(AUTH, auth);
        let response = self.nodes.send(&node.id, &self.target, request).await?;
        if !response.status().is_success() {
            return read_json(response).await;
        }
        let last = lines(response)
            .fold(Value::Null, |_, line| std::future::ready(line))
            .await;
        match text(&last, "status").strip_prefix("Status: ") {
            Some(status) => Ok(status.to_owned()),
            None => Err(Error::system(
                last["error"].as_str().unwrap_or("the answer broke off"),
            )),
        }
    }
}
