//! The gRPC service `Readiness`. `pontoon swarm anywhere` needs an answer of every node, also of one that refuses the engine
//! stream, or reaches the asking manager only once the tunnel is on.
//!
//! ```text
//!   a manager ── Ask ──► leader ── `wants_readiness`, in the session ──► node
//!             ◄─────────        ◄── Report ───────────────────────────
//! ```

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use swarm_wire::pb;
use tokio::sync::{Notify, broadcast};
use tokio::time::timeout;
use tonic::{Request, Response, Status};

use crate::leader::background::Background;
use crate::replica::access::{self, ANY_NODE, MANAGERS};
use crate::replica::grpc_store::ClusterStore;
use crate::rpc::RPC_TIMEOUT;

#[derive(Clone)]
pub(crate) struct Readiness {
    cluster: ClusterStore,
    background: Background,
    /// The nodes that have a session stream, by id.
    reporters: Arc<Mutex<BTreeMap<String, Arc<Reporter>>>>,
}

/// Connects the calls of this service with one session stream.
pub(super) struct Reporter {
    /// This is false for nodes of Docker and of 0.6.0.
    can_report: bool,
    pub asked: Notify,
    reports: broadcast::Sender<pb::ReadinessReport>,
}

impl Readiness {
    pub(super) fn new(cluster: ClusterStore, background: Background) -> Self {
        Self {
            cluster,
            background,
            reporters: Arc::default(),
        }
    }

    /// Adds a node's new session stream, in place of its previous one.
    pub(super) fn add(&self, node_id: &str, can_report: bool) -> Arc<Reporter> {
        let reporter = Arc::new(Reporter {
            can_report,
            asked: Notify::new(),
            reports: broadcast::Sender::new(1),
        });
        let mut reporters = self.reporters.lock();
        reporters.insert(node_id.to_owned(), reporter.clone());
        reporter
    }

    /// Removes a stream that has ended, unless another has replaced it.
    pub(super) fn remove(&self, node_id: &str, ended: &Arc<Reporter>) {
        let mut reporters = self.reporters.lock();
        if reporters
            .get(node_id)
            .is_some_and(|present| Arc::ptr_eq(present, ended))
        {
            reporters.remove(node_id);
        }
    }

    fn reporter(&self, node_id: &str) -> Result<Arc<Reporter>, Status> {
        let found = self.reporters.lock().get(node_id).cloned();
        found.ok_or_else(|| Status::unavailable("the node has no session"))
    }
}

#[tonic::async_trait]
impl pb::readiness_server::Readiness for Readiness {
    async fn ask(
        &self,
        request: Request<pb::AskReadinessRequest>,
    ) -> Result<Response<pb::ReadinessReport>, Status> {
        access::authorize(&self.cluster, request.extensions(), MANAGERS)?;
        let reporter = self.reporter(&request.get_ref().node_id)?;
        if !reporter.can_report {
            return Err(Status::failed_precondition(
                "the node does not report its readiness",
            ));
        }
        let mut reports = reporter.reports.subscribe();
        reporter.asked.notify_one();
        let next = timeout(RPC_TIMEOUT, reports.recv());
        let Some(Ok(Ok(report))) = self.background.until_stopping(next).await else {
            return Err(Status::unavailable("the node does not answer"));
        };
        Ok(Response::new(report))
    }

    async fn report(
        &self,
        request: Request<pb::ReadinessReport>,
    ) -> Result<Response<pb::ReportReadinessResponse>, Status> {
        let caller = access::authorize(&self.cluster, request.extensions(), ANY_NODE)?;
        let reporter = self.reporter(&caller.node_id)?;
        // This fails if the manager has stopped waiting.
        let _ = reporter.reports.send(request.into_inner());
        Ok(Response::new(pb::ReportReadinessResponse {}))
    }
}
