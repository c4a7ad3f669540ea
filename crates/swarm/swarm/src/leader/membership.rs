//! The gRPC service `RaftMembership`: takes new managers into the group.

use std::time::Duration;

use raft_store::{MemberChange, Store};
use swarm_wire::pb;
use tokio::time::timeout;
use tonic::{Request, Response, Status};
use tracing::info;

use super::roles::desired;
use crate::anywhere::Switch;
use crate::anywhere::rules::MANAGERS_NEED;
use crate::ca::{Identity, MANAGER};
use crate::replica::access::caller;
use crate::replica::grpc_store::store_status;
use crate::rpc::with_deadline;
use crate::tls::dial::connect;

/// How long the new manager's own port may take to answer.
const DIAL_BACK: Duration = Duration::from_secs(5);

pub(super) struct Membership {
    pub store: Store,
    pub identity: Identity,
}

impl Membership {
    /// Checks that the other managers will reach a new one at the address that it advertises.
    async fn check(&self, addr: &str) -> Result<(), Status> {
        let client = self.identity.live.get().client.clone();
        let answer = async {
            let channel = connect(addr, client, MANAGER).await?;
            let mut health = pb::health_client::HealthClient::new(channel);
            let request = pb::HealthCheckRequest {
                service: "Raft".into(),
            };
            health.check(with_deadline(request)).await
        };
        let answer = timeout(DIAL_BACK, answer).await;
        let answer = answer.unwrap_or_else(|_| Err(Status::deadline_exceeded("no answer")));
        answer.map(drop).map_err(|status| {
            let mut text = format!(
                "could not connect to prospective new cluster member using its advertised address: {}",
                crate::rpc::status_text(&status)
            );
            if !Switch::of(&self.store.view()).is_off() {
                text = format!("{text}: {MANAGERS_NEED}");
            }
            Status::unknown(text)
        })
    }

    fn store_keys(&self) -> Result<Vec<Vec<u8>>, Status> {
        let keys = self.identity.shared_keys();
        let keys = keys.map_err(|error| Status::internal(error.to_string()))?;
        Ok(keys.iter().map(|key| key.bytes().to_vec()).collect())
    }
}

fn member_of(group: &raft_store::Status, node_id: &str) -> Option<pb::RaftMember> {
    let mut members = group.members.values();
    members.find(|member| member.node_id == node_id).cloned()
}

#[tonic::async_trait]
impl pb::raft_membership_server::RaftMembership for Membership {
    /// A manager that is a member already gets the same id again, and may have moved to another address.
    async fn join(
        &self,
        request: Request<pb::JoinRequest>,
    ) -> Result<Response<pb::JoinResponse>, Status> {
        let caller = caller(&request)?;
        let request = request.into_inner();
        let is_external = self.store.status().borrow().is_external;
        if request.external_store != is_external {
            return Err(Status::failed_precondition(match is_external {
                true => {
                    "this swarm's managers keep their objects in an external store: only Pontoon nodes with the same --swarm-store can be managers, Docker's cannot"
                }
                false => {
                    "this swarm's managers keep their objects themselves: start the daemon without --swarm-store"
                }
            }));
        }
        // A manager whose demotion is under way still has the role, but the store's keys are no longer for it.
        let state = self.store.view();
        let node = state.nodes.get(&caller.node_id);
        if is_external && node.is_none_or(|node| desired(node) != pb::NodeRole::Manager) {
            return Err(Status::permission_denied("this node is not a manager"));
        }
        let mut addr = request.addr;
        if addr.is_empty() {
            return Err(Status::invalid_argument("no address to dial back to"));
        }
        // Listening on all addresses: the one that it calls from will do.
        for any in ["0.0.0.0:", "[::]:"] {
            if let Some(port) = addr.strip_prefix(any).and_then(|port| port.parse().ok()) {
                addr = std::net::SocketAddr::new(caller.addr, port).to_string();
            }
        }
        let known = member_of(&self.store.status().borrow(), &caller.node_id);
        if known.as_ref().is_none_or(|member| member.addr != addr) {
            self.check(&addr).await?;
            let member = pb::RaftMember {
                raft_id: match &known {
                    Some(member) => member.raft_id,
                    None => rand::random_range(1..u64::MAX >> 1),
                },
                node_id: caller.node_id.clone(),
                addr,
                status: None,
            };
            let change = match known {
                Some(_) => MemberChange::Update(member),
                None => MemberChange::Add(member),
            };
            self.store
                .change_members(change)
                .await
                .map_err(store_status)?;
            info!(node.id = caller.node_id, "a manager has joined");
        }
        let status = self.store.status().borrow().clone();
        if !status.leads {
            return Err(store_status(raft_store::Error::NotLeader));
        }
        let member = member_of(&status, &caller.node_id)
            .ok_or_else(|| Status::aborted("the manager was removed meanwhile"))?;
        Ok(Response::new(pb::JoinResponse {
            raft_id: member.raft_id,
            members: status.members.into_values().collect(),
            removed_members: status.removed.into_iter().collect(),
            store_keys: match is_external {
                true => self.store_keys()?,
                false => Vec::new(),
            },
        }))
    }

    /// SwarmKit's managers leave when they are demoted; nobody calls this.
    async fn leave(
        &self,
        _: Request<pb::LeaveRequest>,
    ) -> Result<Response<pb::LeaveResponse>, Status> {
        Err(Status::unimplemented("demote the manager instead"))
    }
}
