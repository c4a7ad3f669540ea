//! Who answers the calls for the leader: the leader's work on this manager, or the manager that leads.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use axum::body::HttpBody as _;
use axum::extract::Request;
use futures_util::{Stream, StreamExt as _, stream};
use http_body_util::{BodyStream, StreamBody};
use hyper::body::{Bytes, Frame};
use raft_store::{Error, Store};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::Service;
use tonic::codegen::http::{HeaderMap, Response};

use super::forwarded::{count_hop, set_origin};
use crate::ca::{Identity, MANAGER};
use crate::certificate::Subject;
use crate::leader::Leader;
use crate::replica::grpc_store::store_status;
use crate::replica::peers::Peers;
use crate::rpc::RPC_TIMEOUT;
use crate::tls::listen::TlsClient;

/// How long a call waits for a leader to be elected. Nodes give up after 5 s.
const ELECTION: Duration = Duration::from_secs(4);

#[derive(Clone)]
pub(crate) struct Leadership {
    leader: watch::Sender<Option<Arc<Leader>>>,
    store: Store,
    peers: Peers,
    /// Who calls when this manager calls itself.
    own: TlsClient,
    /// Cancelled when this manager stops.
    stop: CancellationToken,
}

enum Route {
    Here(Arc<Leader>),
    There(u64),
}

impl Leadership {
    pub fn new(store: Store, peers: Peers, identity: &Identity, stop: CancellationToken) -> Self {
        let own = TlsClient {
            addr: SocketAddr::from((Ipv4Addr::LOCALHOST, 0)),
            subject: Some(Subject {
                node_id: identity.node_id.clone(),
                role: MANAGER.to_owned(),
                cluster_id: identity.cluster_id.clone(),
            }),
        };
        Self {
            leader: watch::Sender::default(),
            store,
            peers,
            own,
            stop,
        }
    }

    pub fn begin(&self, leader: Leader) {
        self.leader.send_replace(Some(Arc::new(leader)));
    }

    /// The leader's work, if this manager leads.
    pub fn local_leader(&self) -> Option<Arc<Leader>> {
        self.leader.borrow().clone()
    }

    /// Stops the leader's work, if this manager leads.
    pub async fn end(&self) {
        if let Some(leader) = self.leader.send_replace(None) {
            leader.stop().await;
        }
    }

    /// Returns when this manager does the leader's work.
    pub async fn wait(&self) {
        // The sender lives as long as `self`.
        let _ = self.leader.subscribe().wait_for(Option::is_some).await;
    }

    async fn route(&self) -> Result<Route, Status> {
        let (mut here, mut status) = (self.leader.subscribe(), self.store.status());
        let found = async {
            loop {
                if let Some(leader) = &*here.borrow_and_update() {
                    return Ok(Route::Here(leader.clone()));
                }
                let (me, leader) = {
                    let status = status.borrow_and_update();
                    (status.raft_id, status.leader)
                };
                if leader != 0 && leader != me {
                    return Ok(Route::There(leader));
                }
                tokio::select! {
                    _ = here.changed() => {}
                    changed = status.changed() => changed.map_err(|_| Error::NoLeader)?,
                }
            }
        };
        let found = self.store.while_there_is_a_leader(ELECTION, found).await;
        found.map_err(|error| request_status(&self.store, error))
    }

    /// Answers a gRPC call that only the leader can answer.
    pub async fn call(self, request: Request) -> Response<Body> {
        let answer = match self.route().await {
            Ok(Route::Here(leader)) => return leader.call(request).await,
            Ok(Route::There(leader)) => self.forward(leader, request).await,
            Err(status) => Err(status),
        };
        answer.unwrap_or_else(Status::into_http)
    }

    async fn forward(&self, leader: u64, mut request: Request) -> Result<Response<Body>, Status> {
        count_hop(request.headers_mut())?;
        let caller = request.extensions().get::<TlsClient>().cloned();
        set_origin(request.headers_mut(), caller.as_ref().unwrap_or(&self.own))?;
        let mut channel = self.peers.channel(leader).await?;
        let answer = async {
            std::future::poll_fn(|context| Service::poll_ready(&mut channel, context)).await?;
            Service::<_>::call(&mut channel, request.map(Body::new)).await
        };
        let answer = tokio::select! {
            answer = answer => answer.map_err(|error| error.to_string()),
            () = until_replaced(self.store.status(), leader) => Err("it does not answer".to_owned()),
        };
        let answer = answer.map_err(|error| {
            self.peers.disconnected(leader);
            Status::unavailable(format!("the leader cannot be reached: {error}"))
        })?;
        // A stream ends when this manager stops, so that the node looks for another one at once.
        let stopped = self.stop.clone().cancelled_owned();
        let replaced = until_replaced(self.store.status(), leader);
        Ok(answer.map(|body| {
            // A refusal has only headers, and Go's clients read its status only if they end the stream.
            if body.is_end_stream() {
                return body;
            }
            let frames = BodyStream::new(body)
                .take_until(stopped)
                .take_until(replaced);
            Body::new(StreamBody::new(with_trailers(frames)))
        }))
    }

    /// A channel for this manager's own calls to whoever leads.
    pub fn client(&self) -> ToLeader {
        ToLeader(self.clone())
    }
}

type Forwarded = Result<Frame<Bytes>, Status>;

/// Adds an error status to a stream that ends before the leader's trailers have come.
fn with_trailers(frames: impl Stream<Item = Forwarded>) -> impl Stream<Item = Forwarded> {
    stream::unfold(Some(Box::pin(frames)), |frames| async {
        let mut frames = frames?;
        let frame = frames.next().await.unwrap_or_else(cut_off);
        let goes_on = frame.as_ref().is_ok_and(Frame::is_data);
        Some((frame, goes_on.then_some(frames)))
    })
    .fuse()
}

fn cut_off() -> Forwarded {
    let mut trailers = HeaderMap::new();
    Status::unavailable("the stream from the leader was cut off").add_header(&mut trailers)?;
    Ok(Frame::trailers(trailers))
}

/// Returns when a manager has not been the leader for some seconds. If it is cut off, its connections
/// stay open and silent. If it has handed over, it answers its last calls in that time.
async fn until_replaced(mut status: watch::Receiver<raft_store::Status>, leader: u64) {
    while status.wait_for(|now| now.leader != leader).await.is_ok() {
        tokio::time::sleep(RPC_TIMEOUT).await;
        if status.borrow().leader != leader {
            return;
        }
    }
}

/// The gRPC status for a failed request to the leader. It says why there is no leader.
pub(super) fn request_status(store: &Store, error: Error) -> Status {
    if error != Error::NoLeader {
        return store_status(error);
    }
    let status = store.status().borrow().clone();
    if let Some(problem) = status.problem.filter(|_| status.is_external) {
        return Status::unavailable(problem);
    }
    Status::unknown(
        "The swarm does not have a leader. It's possible that too few managers are online. Make sure more than half of the managers are online.",
    )
}

/// The transport of gRPC clients in this process that talk to the leader.
#[derive(Clone)]
pub(crate) struct ToLeader(Leadership);

impl Service<tonic::codegen::http::Request<Body>> for ToLeader {
    type Response = Response<Body>;
    type Error = std::convert::Infallible;
    type Future = tonic::codegen::BoxFuture<Self::Response, Self::Error>;

    fn poll_ready(
        &mut self,
        _: &mut std::task::Context<'_>,
    ) -> std::task::Poll<Result<(), Self::Error>> {
        std::task::Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: tonic::codegen::http::Request<Body>) -> Self::Future {
        let mut request = request.map(axum::body::Body::new);
        request.extensions_mut().insert(self.0.own.clone());
        let answer = self.0.clone().call(request);
        Box::pin(async move { Ok(answer.await) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_forwarded_stream_ends_with_one_status() {
        let mut ok = HeaderMap::new();
        Status::ok("").add_header(&mut ok).unwrap();
        for (trailers, code) in [(Some(ok), "0"), (None, "14")] {
            let mut sent = vec![Frame::data(Bytes::new())];
            sent.extend(trailers.map(Frame::trailers));
            let frames = with_trailers(stream::iter(sent).map(Ok));
            let frames: Vec<_> = frames.map(Result::unwrap).collect().await;
            assert_eq!(frames.len(), 2);
            assert_eq!(frames[1].trailers_ref().unwrap()["grpc-status"], code);
        }
    }
}
