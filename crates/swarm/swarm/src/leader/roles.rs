//! Gives each node the role that is desired of it. A manager that is demoted leaves the managers' group first.

use std::sync::Arc;
use std::time::Duration;

use raft_store::{Error, MemberChange, Status, Tx};
use swarm_wire::pb;
use tracing::{info, warn};

use super::background::Background;
use crate::replica::grpc_store::ClusterStore;
use crate::replica::peers::Peers;

/// Pause before a change is tried again that would cost the managers their majority, or that has failed.
const RETRY: Duration = Duration::from_secs(1);

pub(super) async fn run(cluster: ClusterStore, peers: Peers, background: Background) {
    let mut watcher = cluster.watch();
    let mut members = cluster.store.status();
    loop {
        let settled = settle(&cluster, &peers).await;
        if let Err(reason) = &settled {
            warn!(reason, "a node keeps its role for now");
        }
        tokio::select! {
            () = background.stopping() => return,
            next = watcher.next() => if next.is_none() { return },
            _ = members.changed() => {}
            () = tokio::time::sleep(RETRY), if settled.is_err() => {}
        }
    }
}

async fn settle(cluster: &ClusterStore, peers: &Peers) -> Result<(), String> {
    let state = cluster.view();
    let status = cluster.store.status().borrow().clone();
    for member in status.members.values() {
        let desired = state.nodes.get(&member.node_id).map(|node| desired(node));
        if desired != Some(pb::NodeRole::Manager) {
            remove(cluster, peers, &status, member).await?;
        }
    }
    for node in state.nodes.values() {
        if desired(node) != node.role() {
            set_role(cluster, &node.id)
                .await
                .map_err(|error| error.to_string())?;
        }
    }
    Ok(())
}

pub(super) fn desired(node: &pb::Node) -> pb::NodeRole {
    let spec = node.spec.as_ref();
    spec.map_or(node.role(), pb::NodeSpec::desired_role)
}

/// Removes a manager from the group, unless too few of the others can be reached to go on. A leader hands over first: the next one
/// will remove it.
async fn remove(
    cluster: &ClusterStore,
    peers: &Peers,
    status: &Status,
    member: &pb::RaftMember,
) -> Result<(), String> {
    let others = status.members.keys().filter(|id| **id != member.raft_id);
    let reachable: Vec<_> = others
        .clone()
        .filter(|id| **id == status.raft_id || peers.is_reachable(**id))
        .collect();
    let needed = match status.is_external {
        true => 0,
        false => others.count() / 2,
    };
    if reachable.len() <= needed {
        return Err(format!(
            "without manager {}, the managers would lose their quorum",
            member.node_id
        ));
    }
    if member.raft_id == status.raft_id {
        info!("this manager is demoted: handing the leadership over");
        cluster.store.transfer(*reachable[0]);
        return Err("the leadership is being handed over".into());
    }
    let change = MemberChange::Remove(member.raft_id);
    let removed = cluster.store.change_members(change).await;
    removed.map_err(|error| error.to_string())?;
    info!(node.id = member.node_id, "a manager has left the group");
    Ok(())
}

async fn set_role(cluster: &ClusterStore, node_id: &str) -> Result<(), Error> {
    cluster
        .store
        .update(|tx: &mut Tx| {
            let Some(stored) = tx.state().nodes.get(node_id).cloned() else {
                return Ok(());
            };
            let mut node = Arc::unwrap_or_clone(stored);
            let role = desired(&node);
            node.set_role(role);
            tx.update(node)
        })
        .await
}
