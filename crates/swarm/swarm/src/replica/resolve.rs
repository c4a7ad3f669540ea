//! Finds the address of another manager.
//!
//! A manager that is behind may not know its leader: the leader has joined while it was down, or it was restarted right after its own
//! promotion. It has to answer that leader to get the log, so it asks the other managers for the address.

use std::collections::BTreeSet;
use std::path::Path;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use swarm_wire::pb;
use swarm_wire::pb::raft_client::RaftClient;
use tokio::time::timeout;
use tonic::Status;

use crate::agent::known_managers;
use crate::ca::{Identity, MANAGER};
use crate::rpc::{RPC_TIMEOUT, with_deadline};
use crate::tls::dial::connect;

/// `dir` has the managers that this node's agent knows.
pub(super) async fn address(
    raft_id: u64,
    group: &raft_store::Status,
    identity: &Identity,
    dir: &Path,
) -> Result<String, Status> {
    if let Some(member) = group.members.get(&raft_id) {
        return Ok(member.addr.clone());
    }
    if group.removed.contains(&raft_id) {
        return Err(Status::unavailable("the manager is not a member any more"));
    }
    let mut managers = BTreeSet::from_iter(known_managers(dir));
    managers.extend(group.members.values().map(|member| member.addr.clone()));
    let questions = managers
        .iter()
        .map(|manager| timeout(RPC_TIMEOUT, ask(manager, raft_id, identity)));
    let mut answers = FuturesUnordered::from_iter(questions);
    while let Some(answer) = answers.next().await {
        if let Ok(Ok(addr)) = answer {
            return Ok(addr);
        }
    }
    Err(Status::unavailable(format!(
        "no manager tells the address of the member {raft_id:x}"
    )))
}

async fn ask(manager: &str, raft_id: u64, identity: &Identity) -> Result<String, Status> {
    let channel = connect(manager, identity.live.get().client.clone(), MANAGER).await?;
    let request = with_deadline(pb::ResolveAddressRequest { raft_id });
    let answer = RaftClient::new(channel).resolve_address(request).await?;
    Ok(answer.into_inner().addr)
}
