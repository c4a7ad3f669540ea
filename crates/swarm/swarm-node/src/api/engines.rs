//! Requests of a manager to the Engine API of the nodes.

use std::collections::BTreeMap;

use axum::body::Body;
use axum::http::{HeaderValue, Request, Response, header};
use engine_types::{Error, Result};
use hyper_util::rt::TokioIo;
use placement::NodeEngine;
use swarm::manager::Manager;
use swarm_wire::pb;

use super::lookup::Named as _;
use crate::node::Cluster;

impl Cluster {
    /// Returns all nodes, sorted by name. Needs no quorum.
    pub fn engines(&self) -> Result<Vec<NodeEngine>> {
        let manager = self.manager()?;
        let view = manager.view();
        let own_id = self.node_reference("self");
        let mut holders = BTreeMap::<_, usize>::new();
        for node in view.nodes.values().filter(|node| !is_down(node)) {
            *holders.entry(node.name()).or_default() += 1;
        }
        let mut engines = Vec::new();
        for node in view.nodes.values() {
            let name = name(node);
            let is_shared = holders.get(&*name) > Some(&usize::from(!is_down(node)));
            let availability = node.spec.as_ref().map(pb::NodeSpec::availability);
            let address = node.status.as_ref().map(|status| status.addr.clone());
            let engine = node.description.as_ref().and_then(|d| d.engine.as_ref());
            engines.push(NodeEngine {
                id: node.id.clone(),
                name: if is_shared { node.id.clone() } else { name },
                is_own: node.id == own_id,
                is_ready: node
                    .status
                    .as_ref()
                    .is_some_and(|status| status.state() == pb::node_status::State::Ready),
                address: address.unwrap_or_default(),
                availability: format!("{:?}", availability.unwrap_or_default()).to_lowercase(),
                is_offered: swarm::engine_stream::is_offered(node) == Some(true),
                problem: check(&manager, node).err().map(|error| error.message),
                plugins: engine.map_or_else(Vec::new, |engine| engine.plugins.clone()),
            });
        }
        engines.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(engines)
    }

    /// Sends a request to a node's Engine API. The response may upgrade the connection.
    pub async fn call(&self, node_id: &str, mut request: Request<Body>) -> Result<Response<Body>> {
        let manager = self.manager()?;
        let node = manager.view().nodes.get(node_id).cloned();
        let node = node.ok_or_else(|| Error::not_found(format!("node {node_id} not found")))?;
        check(&manager, &node)?;
        let host = HeaderValue::from_static("docker");
        request.headers_mut().insert(header::HOST, host);
        let response = async {
            let stream = TokioIo::new(manager.open_engine(node_id).await?);
            let (mut sender, connection) = hyper::client::conn::http1::handshake(stream).await?;
            let response = sender.send_request(request);
            boxed::spawn(connection.with_upgrades());
            Ok::<_, axum::BoxError>(response.await?.map(Body::new))
        };
        response.await.map_err(|error| {
            Error::unavailable(format!("node {} does not answer: {error}", name(&node)))
        })
    }
}

/// Returns a node's host name, or its id if the name could not be a part of a path.
fn name(node: &pb::Node) -> String {
    let name = node.name();
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
    if name.is_empty() || !name.chars().all(is_plain) {
        return node.id.clone();
    }
    name.into()
}

pub(super) fn is_down(node: &pb::Node) -> bool {
    let state = node.status.as_ref().map(pb::NodeStatus::state);
    state == Some(pb::node_status::State::Down)
}

/// Fails if there is no use in waiting for the node's connection.
fn check(manager: &Manager, node: &pb::Node) -> Result<()> {
    if manager.has_engine(&node.id) {
        return Ok(());
    }
    let problem = match swarm::engine_stream::is_offered(node) {
        _ if is_down(node) => "is down",
        Some(true) => return Ok(()),
        Some(false) => "refuses requests of managers (--manager-access=false)",
        None if node.name().is_empty() => "has not finished joining",
        None => "runs Docker",
    };
    Err(Error::unavailable(format!("node {} {problem}", name(node))))
}
