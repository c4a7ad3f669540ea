//! The check of every call that arrives at port 2377, before it is answered or forwarded.
//!
//! * A forwarded call counts as its origin's, if the forwarder is a manager of this swarm.
//! * Whoever is no node of this swarm can only make the small calls that joining needs.
//! * A call ends when its origin or its forwarder is removed from the swarm. A manager's subscription also ends when it is demoted.
//!
//! Which role may use which service is decided later, by `access`.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use axum::body::HttpBody as _;
use futures_util::stream;
use http_body_util::{BodyExt as _, Full, Limited, StreamBody};
use hyper::body::{Bytes, Frame, Incoming};
use hyper::{HeaderMap, Request, Response};
use raft_store::{State, Store};
use tokio::sync::watch;
use tokio::time::timeout;
use tonic::Status;
use tonic::body::Body;
use tonic::service::Routes;
use tower::ServiceExt as _;

use super::forwarded;
use crate::replica::access::{ANY_NODE, MANAGERS, authorize_forwarder, authorize_peer};
use crate::replica::grpc_store::ClusterStore;
use crate::tls::listen::TlsClient;

/// The calls that need no certificate.
const PUBLIC: [&str; 3] = [
    "/docker.swarmkit.v1.CA/GetRootCACertificate",
    "/docker.swarmkit.v1.NodeCA/IssueNodeCertificate",
    "/docker.swarmkit.v1.NodeCA/NodeCertificateStatus",
];
/// The managers' calls that go on sending the swarm's data.
const SUBSCRIPTIONS: [&str; 2] = [
    "/docker.swarmkit.v1.Watch/Watch",
    "/docker.swarmkit.v1.Logs/SubscribeLogs",
];
/// Enough for the largest certificate request and a token.
const MAX_GUEST_REQUEST: usize = 20 << 10;
const GUEST_REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Clone)]
pub(super) struct Gate(Arc<Inner>);

struct Inner {
    services: Routes,
    cluster_id: String,
    /// A manager that is still joining has none.
    store: Option<Store>,
    /// Wakes open calls and connections, which are too many to wake at each commit.
    blacklist_changed: watch::Sender<()>,
}

/// The origin and the forwarder of a call, and the roles that they have to keep.
struct Parties {
    nodes: Vec<TlsClient>,
    roles: &'static [&'static str],
}

impl Parties {
    fn any_node(peer: &TlsClient) -> Self {
        Self {
            nodes: vec![peer.clone()],
            roles: ANY_NODE,
        }
    }
}

impl Gate {
    pub fn new(services: Routes, cluster_id: String, store: Option<Store>) -> Self {
        Self(Arc::new(Inner {
            services,
            cluster_id,
            store,
            blacklist_changed: watch::Sender::default(),
        }))
    }

    /// Wakes open calls and connections whenever the cluster object, which has the blacklist, changes.
    pub async fn follow_blacklist(self, cluster: ClusterStore) {
        let mut watcher = cluster.watch();
        let mut last = None;
        loop {
            let object = cluster.cluster().ok();
            if object != last {
                last = object;
                self.0.blacklist_changed.send_replace(());
            }
            if watcher.next().await.is_none() {
                return;
            }
        }
    }

    /// Whether the peer is a node of this swarm.
    pub fn knows(&self, peer: &TlsClient) -> bool {
        self.check(&Parties::any_node(peer)).is_ok()
    }

    /// Returns when the peer is no node of this swarm any more.
    pub async fn removal(&self, peer: &TlsClient) {
        self.first_refusal(&Parties::any_node(peer)).await;
    }

    /// Answers a call on a connection of `peer`.
    pub async fn call(self, peer: TlsClient, request: Request<Incoming>) -> Response<Body> {
        let answer = self.answer(peer, request.map(Body::new)).await;
        answer.unwrap_or_else(Status::into_http)
    }

    async fn answer(
        &self,
        peer: TlsClient,
        request: Request<Body>,
    ) -> Result<Response<Body>, Status> {
        let mut nodes = Vec::new();
        let mut caller = peer;
        if let Some(origin) = forwarded::origin(request.headers(), &caller) {
            authorize_forwarder(&self.view(), &self.0.cluster_id, &caller, &origin)?;
            nodes.push(std::mem::replace(&mut caller, origin));
        }
        let (mut head, mut body) = request.into_parts();
        match self.check(&Parties::any_node(&caller)) {
            Ok(()) => nodes.push(caller.clone()),
            Err(_) if PUBLIC.contains(&head.uri.path()) => {
                // Docker's leader does not look for the origin of a call in the blacklist.
                caller.subject = None;
                body = read_guest_request(body).await?;
            }
            Err(refusal) => return Err(refusal),
        }
        head.extensions.insert(caller);
        let roles = if SUBSCRIPTIONS.contains(&head.uri.path()) {
            MANAGERS
        } else {
            ANY_NODE
        };
        let nodes = Arc::new(Parties { nodes, roles });
        let request = Request::from_parts(head, self.guard(body, nodes.clone(), Err));
        let answer = self.0.services.clone().oneshot(request);
        let Ok(response) = self.unless_refused(&nodes, answer).await?;
        Ok(response.map(|body| self.guard(body, nodes, trailers)))
    }

    /// Passes a body on until one of the nodes loses its role. Then `end` makes its last frame.
    fn guard(
        &self,
        body: Body,
        nodes: Arc<Parties>,
        end: fn(Status) -> Result<Frame<Bytes>, Status>,
    ) -> Body {
        // A refusal has only headers, and they have to end the stream.
        if body.is_end_stream() {
            return body;
        }
        let start = Some((self.clone(), nodes, body));
        let frames = stream::unfold(start, move |state| async move {
            let (gate, nodes, mut body) = state?;
            match gate.unless_refused(&nodes, body.frame()).await {
                Ok(frame) => Some((frame?, Some((gate, nodes, body)))),
                Err(refusal) => Some((end(refusal), None)),
            }
        });
        Body::new(StreamBody::new(frames))
    }

    /// Returns the result of `work`, unless one of the nodes loses its role before there is one.
    async fn unless_refused<T>(
        &self,
        nodes: &Parties,
        work: impl Future<Output = T>,
    ) -> Result<T, Status> {
        tokio::select! {
            biased;
            // The wake-up may come later than a change that the node must not see any more.
            done = work => self.check(nodes).map(|()| done),
            refusal = self.first_refusal(nodes) => Err(refusal),
        }
    }

    async fn first_refusal(&self, nodes: &Parties) -> Status {
        let mut changed = self.0.blacklist_changed.subscribe();
        loop {
            if let Err(refusal) = self.check(nodes) {
                return refusal;
            }
            if changed.changed().await.is_err() {
                return pending().await;
            }
        }
    }

    fn check(&self, parties: &Parties) -> Result<(), Status> {
        let state = self.view();
        let check =
            |node| authorize_peer(&state, &self.0.cluster_id, node, parties.roles).map(drop);
        parties.nodes.iter().try_for_each(check)
    }

    fn view(&self) -> State {
        self.0.store.as_ref().map_or_default(Store::view)
    }
}

/// Reads the whole request, so that a guest keeps no call open at the leader while it sends.
async fn read_guest_request(body: Body) -> Result<Body, Status> {
    let read = async {
        // Copied, because each small frame would keep a whole receive buffer alive.
        let (mut body, mut bytes) = (Limited::new(body, MAX_GUEST_REQUEST), Vec::new());
        while let Some(frame) = body.frame().await {
            let frame = frame.map_err(|error| {
                Status::resource_exhausted(format!(
                    "cannot read the request, which may have {MAX_GUEST_REQUEST} bytes without a certificate: {error}"
                ))
            })?;
            bytes.extend_from_slice(&frame.into_data().unwrap_or_default());
        }
        Ok(Body::new(Full::new(Bytes::from(bytes))))
    };
    let read = timeout(GUEST_REQUEST_TIMEOUT, read).await;
    read.map_err(|_| Status::deadline_exceeded("the request did not arrive in time"))?
}

/// Ends a response with a status.
fn trailers(status: Status) -> Result<Frame<Bytes>, Status> {
    let mut trailers = HeaderMap::new();
    status.add_header(&mut trailers)?;
    Ok(Frame::trailers(trailers))
}
