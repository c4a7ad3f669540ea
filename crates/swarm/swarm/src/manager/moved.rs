//! Tells the managers' group where to reach this manager, if it advertises another address than when it stopped.

use std::net::SocketAddr;
use std::time::Duration;

use raft_store::{MemberChange, Store};
use swarm_wire::pb;
use tokio::time::sleep;
use tonic::Status;
use tracing::{debug, info};

use super::joining;
use crate::ca::Identity;
use crate::replica::grpc_store::store_status;

const RETRY: Duration = Duration::from_millis(500);

/// Ends when the group knows the address.
pub(super) async fn run(store: Store, identity: Identity, advertise: SocketAddr) {
    let addr = advertise.to_string();
    loop {
        let status = store.status().borrow().clone();
        let mut members = status.members;
        let changed = match members.remove(&status.raft_id) {
            Some(own) if own.addr == addr => return,
            Some(own) if status.leads => {
                let moved = pb::RaftMember {
                    addr: addr.clone(),
                    ..own
                };
                let changed = store.change_members(MemberChange::Update(moved)).await;
                changed.map_err(store_status)
            }
            Some(_) if !members.is_empty() => {
                let others: Vec<_> = members.into_values().map(|member| member.addr).collect();
                let joined = joining::ask(advertise, status.is_external, &identity, &others).await;
                joined.map(drop)
            }
            _ => Err(Status::unavailable("this manager has not caught up")),
        };
        match changed {
            Ok(()) => info!(addr, "telling the other managers of this one's address"),
            Err(status) => debug!(%status, "the managers do not know this one's address yet"),
        }
        sleep(retry::jittered(RETRY)).await;
    }
}
