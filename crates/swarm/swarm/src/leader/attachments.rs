//! The gRPC service `ResourceAllocator`: attaches standalone containers to swarm networks. Each attachment is a task of the
//! calling node, for which the allocator finds an address.

use std::time::{Duration, SystemTime};

use raft_store::{Kind, State, Tx};
use swarm_wire::pb;
use swarm_wire::pb::task_spec::Runtime;
use tonic::{Request, Response, Status};

use super::background::Background;
use crate::allocator::is_waiting_for_plugin;
use crate::ext::{NetworkExt, NodeExt, TaskExt};
use crate::id::new_id;
use crate::replica::access::caller;
use crate::replica::grpc_store::{ClusterStore, store_status};
use crate::replica::state_watcher::StateWatcher;
use crate::rpc::RPC_TIMEOUT;

/// How long a call waits for the addresses of its attachment. After that it succeeds, and the node
/// waits for the task. This limit is shorter than the node's RPC timeout.
const ALLOCATION: Duration = RPC_TIMEOUT.saturating_sub(Duration::from_secs(2));

pub(super) struct Attachments {
    cluster: ClusterStore,
    background: Background,
}

#[tonic::async_trait]
impl pb::resource_allocator_server::ResourceAllocator for Attachments {
    async fn attach_network(
        &self,
        request: Request<pb::AttachNetworkRequest>,
    ) -> Result<Response<pb::AttachNetworkResponse>, Status> {
        let caller = caller(&request)?;
        let request = request.into_inner();
        let config = request.config.unwrap_or_default();
        let attach = |tx: &mut Tx| {
            let networks = &tx.state().networks;
            let named = || {
                let mut named = networks
                    .values()
                    .filter(|network| network.name() == config.target);
                named.next().filter(|_| named.next().is_none())
            };
            let network = networks
                .get(&config.target)
                .or_else(named)
                .ok_or_else(|| Status::not_found(format!("network {} not found", config.target)))?;
            if !network.spec.as_ref().is_some_and(|spec| spec.attachable) {
                return Err(Status::permission_denied(format!(
                    "network {} not manually attachable",
                    config.target
                )));
            }
            let node = tx.state().nodes.get(&caller.node_id);
            if node.is_some_and(|node| !node.supports(network)) {
                return Err(Status::failed_precondition(format!(
                    "network {} is of a kind that Docker's engine cannot make",
                    config.target
                )));
            }
            let task = task(&caller.node_id, &request.container_id, &network.id, &config);
            let attachment_id = task.id.clone();
            tx.create(task).map_err(store_status)?;
            Ok(attachment_id)
        };
        let watcher = self.cluster.watch();
        let attachment_id = self.cluster.update(attach).await?;
        let allocated = self
            .background
            .until_stopping(self.wait_until_allocated(watcher, &attachment_id));
        let failure = match tokio::time::timeout(ALLOCATION, allocated).await {
            Ok(Some(Err(reason))) => Some(Status::resource_exhausted(reason)),
            Ok(_) => None,
            // Pontoon's nodes try again for a while, and then show this reason.
            Err(_) => awaited_plugin(&self.cluster.view(), &attachment_id).map(Status::unavailable),
        };
        if let Some(failure) = failure {
            let give_up = |tx: &mut Tx| tx.remove(Kind::Task, &attachment_id).map_err(store_status);
            self.cluster.update(give_up).await?;
            return Err(failure);
        }
        Ok(Response::new(pb::AttachNetworkResponse { attachment_id }))
    }

    async fn detach_network(
        &self,
        request: Request<pb::DetachNetworkRequest>,
    ) -> Result<Response<pb::DetachNetworkResponse>, Status> {
        let caller = caller(&request)?;
        let id = request.into_inner().attachment_id;
        if id.is_empty() {
            return Err(Status::invalid_argument("invalid argument"));
        }
        let detach = |tx: &mut Tx| {
            let task = tx.state().tasks.get(&id);
            let task =
                task.ok_or_else(|| Status::not_found(format!("attachment {id} not found")))?;
            if task.node_id != caller.node_id {
                return Err(Status::permission_denied(format!(
                    "attachment {id} doesn't belong to this node"
                )));
            }
            tx.remove(Kind::Task, &id).map_err(store_status)
        };
        self.cluster.update(detach).await?;
        Ok(Response::new(pb::DetachNetworkResponse {}))
    }
}

impl Attachments {
    pub fn new(cluster: ClusterStore, background: Background) -> Self {
        Self {
            cluster,
            background,
        }
    }

    /// Waits until an attachment has its addresses, or fails with the reason why it has none.
    async fn wait_until_allocated(
        &self,
        mut watcher: StateWatcher,
        id: &str,
    ) -> Result<(), String> {
        let mut state = self.cluster.view();
        loop {
            if let Some(outcome) = outcome(&state, id) {
                return outcome;
            }
            match watcher.next().await {
                Some(next) => state = next,
                None => return Ok(()),
            }
        }
    }
}

fn outcome(state: &State, id: &str) -> Option<Result<(), String>> {
    let task = state.tasks.get(id)?;
    let reason = task.status.as_ref().map_or("", |status| &status.err);
    match task.observed() > pb::TaskState::New {
        true => Some(Ok(())),
        false if reason.is_empty() || is_waiting_for_plugin(reason) => None,
        false => Some(Err(reason.to_owned())),
    }
}

fn awaited_plugin(state: &State, id: &str) -> Option<String> {
    let reason = &state.tasks.get(id)?.status.as_ref()?.err;
    is_waiting_for_plugin(reason).then(|| reason.clone())
}

fn task(
    node_id: &str,
    container_id: &str,
    network_id: &str,
    config: &pb::NetworkAttachmentConfig,
) -> pb::Task {
    pb::Task {
        id: new_id(),
        node_id: node_id.to_owned(),
        spec: Some(pb::TaskSpec {
            runtime: Some(Runtime::Attachment(pb::NetworkAttachmentSpec {
                container_id: container_id.to_owned(),
            })),
            networks: vec![pb::NetworkAttachmentConfig {
                target: network_id.to_owned(),
                addresses: config.addresses.clone(),
                aliases: config.aliases.clone(),
                driver_attachment_opts: config.driver_attachment_opts.clone(),
            }],
            ..Default::default()
        }),
        status: Some(pb::TaskStatus {
            state: pb::TaskState::New.into(),
            timestamp: Some(SystemTime::now().into()),
            message: "created".into(),
            ..Default::default()
        }),
        desired_state: pb::TaskState::Running.into(),
        ..Default::default()
    }
}
