//! Stores that nodes are READY, many in one transaction: thousands of them come at once when a new manager leads.

use std::net::IpAddr;

use raft_store::Tx;
use swarm_wire::pb;
use tokio::sync::{mpsc, oneshot};
use tonic::Status;

use super::assignment_stream::dispatcher_stopped;
use super::node_status::mark_ready;
use crate::leader::background::Background;
use crate::replica::grpc_store::ClusterStore;

/// Number of nodes that one transaction stores at most.
const BATCH: usize = 200;

/// A node that has opened a session.
pub struct ReadyNode {
    pub id: String,
    pub addr: IpAddr,
    pub description: Option<pb::NodeDescription>,
    pub sessions_fail: bool,
}

impl ReadyNode {
    fn store(&self, tx: &mut Tx) -> Result<(), Status> {
        let description = self.description.as_ref();
        mark_ready(tx, &self.id, self.addr, description, self.sessions_fail)
    }
}

type Reply = oneshot::Sender<Result<(), Status>>;

#[derive(Clone)]
pub struct ReadyNodes(mpsc::Sender<(ReadyNode, Reply)>);

impl ReadyNodes {
    pub fn start(cluster: ClusterStore, background: &Background) -> Self {
        let (sender, waiting) = mpsc::channel(BATCH);
        background.spawn(run(cluster, waiting, background.clone()));
        Self(sender)
    }

    /// Returns when it is stored.
    pub async fn store(&self, node: ReadyNode) -> Result<(), Status> {
        let (reply, stored) = oneshot::channel();
        let sent = self.0.send((node, reply)).await;
        sent.map_err(|_| dispatcher_stopped())?;
        stored.await.map_err(|_| dispatcher_stopped())?
    }
}

async fn run(
    cluster: ClusterStore,
    mut waiting: mpsc::Receiver<(ReadyNode, Reply)>,
    background: Background,
) {
    let mut batch: Vec<(ReadyNode, Reply)> = Vec::new();
    while let Some(1..) = background
        .until_stopping(waiting.recv_many(&mut batch, BATCH))
        .await
    {
        let mark_all = |tx: &mut Tx| {
            // One that was removed does not keep the others from being stored.
            Ok(batch.iter().map(|(node, _)| node.store(tx)).collect())
        };
        let results: Vec<_> = match cluster.update(mark_all).await {
            Ok(results) => results,
            Err(failed) => vec![Err(failed); batch.len()],
        };
        for ((_, reply), result) in batch.drain(..).zip(results) {
            // The node may have given up.
            let _ = reply.send(result);
        }
    }
}
