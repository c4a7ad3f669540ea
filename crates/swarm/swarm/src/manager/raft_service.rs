//! The gRPC service `Raft`: takes the messages of the other managers.

use raft_store::{Error, Key};
use swarm_wire::pb;
use tonic::{Request, Response, Status, Streaming};

use crate::ca::Identity;
use crate::replica::access::{caller, is_worker};
use crate::replica::grpc_store::ClusterStore;
use crate::replica::shared_key;

/// Size limit for a message in several parts, that is, for a snapshot, unless its sender is a member.
const MAX_SNAPSHOT: usize = 1 << 30;

pub(super) struct RaftService {
    pub cluster: ClusterStore,
    pub identity: Identity,
}

impl RaftService {
    /// Only the leader can tell. A follower that catches up may not know of its leader's promotion yet.
    fn is_demoted(&self, node_id: &str) -> bool {
        let leads = self.cluster.store.status().borrow().leads;
        leads && is_worker(&self.cluster.view(), node_id)
    }

    fn is_member(&self, node_id: &str) -> bool {
        let status = self.cluster.store.status().borrow().clone();
        let mut members = status.members.values();
        members.any(|member| member.node_id == node_id)
    }

    fn receive(&self, node_id: &str, parts: &[Vec<u8>]) -> Result<(), Status> {
        if self.is_demoted(node_id) && !self.cluster.store.is_from_removed(parts) {
            return Err(Status::permission_denied("not a manager any more"));
        }
        self.cluster
            .store
            .receive(parts)
            .map_err(|error| match error {
                // A manager that gets this answer knows that it was removed.
                Error::Removed => Status::not_found(error.to_string()),
                _ => Status::unavailable(error.to_string()),
            })
    }
}

#[tonic::async_trait]
impl pb::raft_server::Raft for RaftService {
    async fn process_raft_message(
        &self,
        request: Request<pb::ProcessRaftMessageRequest>,
    ) -> Result<Response<pb::ProcessRaftMessageResponse>, Status> {
        let caller = caller(&request)?;
        let request = request.into_inner();
        if !request.store_key.is_empty() {
            if !self.is_member(&caller.node_id) {
                return Err(Status::permission_denied("not a manager any more"));
            }
            let key = request.store_key.try_into();
            let key = key.map_err(|_| Status::invalid_argument("the key has a wrong size"))?;
            shared_key::accept(&self.cluster, &self.identity, Key::new(key)).await?;
        }
        self.receive(&caller.node_id, &[request.message])?;
        Ok(Response::new(pb::ProcessRaftMessageResponse {}))
    }

    async fn stream_raft_message(
        &self,
        request: Request<Streaming<pb::StreamRaftMessageRequest>>,
    ) -> Result<Response<pb::StreamRaftMessageResponse>, Status> {
        let caller = caller(&request)?;
        let mut stream = request.into_inner();
        let (mut parts, mut size) = (Vec::new(), 0);
        while let Some(part) = stream.message().await? {
            size += part.message.len();
            if size > MAX_SNAPSHOT && !self.is_member(&caller.node_id) {
                return Err(Status::resource_exhausted("the snapshot is too large"));
            }
            parts.push(part.message);
        }
        self.receive(&caller.node_id, &parts)?;
        Ok(Response::new(pb::StreamRaftMessageResponse {}))
    }

    async fn resolve_address(
        &self,
        request: Request<pb::ResolveAddressRequest>,
    ) -> Result<Response<pb::ResolveAddressResponse>, Status> {
        let raft_id = request.into_inner().raft_id;
        let status = self.cluster.store.status().borrow().clone();
        let member = status.members.get(&raft_id);
        let member =
            member.ok_or_else(|| Status::not_found(format!("member {raft_id:x} not found")))?;
        Ok(Response::new(pb::ResolveAddressResponse {
            addr: member.addr.clone(),
        }))
    }
}
