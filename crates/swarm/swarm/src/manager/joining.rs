//! How a manager gets into the managers' group: it serves `Health` first, because the leader calls back before it agrees.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use raft_store::Key;
use swarm_wire::pb;
use swarm_wire::pb::control_client::ControlClient;
use swarm_wire::pb::raft_membership_client::RaftMembershipClient;
use tokio::net::TcpListener;
use tokio::time::timeout;
use tonic::{Code, Request, Status};

use super::error::Error;
use super::server::Server;
use crate::ca::{Identity, MANAGER};
use crate::limits::MAX_FROM_MANAGER;
use crate::replica::config::Config;
use crate::rpc::with_deadline;
use crate::tls::dial::{Route, connect, race};

/// SwarmKit's.
const JOIN: Duration = Duration::from_secs(25);
/// Disk space for a new store and the other files of a node, in bytes.
const ROOM: u64 = 8 << 20;

/// Returns the listener again, and the answer with this manager's Raft id.
pub(super) async fn join(
    listener: TcpListener,
    config: &Config,
    identity: &Identity,
    managers: &[String],
) -> Result<(TcpListener, pb::JoinResponse), Error> {
    // A member counts for the quorum at once, even if it cannot create its store.
    disk::check_room(&config.dir, ROOM).map_err(|error| Error::Other(error.to_string()))?;
    let advertise = config.advertise;
    if let Some(external) = &config.external
        && !external.has_leader(&identity.cluster_id).await?
    {
        return Err(Error::Other(format!(
            "{external:?} does not contain this swarm's objects: start the daemon with the managers' --swarm-store, or without if they have none"
        )));
    }
    // It would count for the quorum, but could answer the leader nowhere.
    if let Some(leader) = leader_address(identity, managers).await
        && let Err(status) = connect(&leader, identity.live.get().client.clone(), MANAGER).await
    {
        return Err(Error::Other(format!(
            "a manager must reach the others at their advertised addresses, but the leader does not answer at {leader}: {}",
            status.message()
        )));
    }
    let (listener, second) = duplicate(listener).map_err(|source| Error::Listen {
        addr: advertise,
        source: Arc::new(source),
    })?;
    let health = Server::start_joining(second, identity);
    let joined = ask(advertise, config.external.is_some(), identity, managers).await;
    health.stop().await;
    let mut joined = joined.map_err(|status| {
        let reason = crate::rpc::status_text(&status);
        Error::Other(format!("can't initialize raft node: {reason}"))
    })?;
    if config.external.is_some() {
        let keys = std::mem::take(&mut joined.store_keys).into_iter();
        let keys: Result<Vec<Key>, _> = keys.map(|key| key.try_into().map(Key::new)).collect();
        let keys = keys.ok().filter(|keys| !keys.is_empty());
        identity.set_shared_keys(keys.ok_or_else(|| {
            Error::Other("the managers have sent no key for their external store".into())
        })?)?;
    }
    Ok((listener, joined))
}

/// Returns the address that the leader advertises, if a manager tells it. Docker's may list an unspecified one.
async fn leader_address(identity: &Identity, managers: &[String]) -> Option<String> {
    let (index, _) = race(managers.iter().map(|addr| Route::to(addr)).collect())
        .await
        .ok()?;
    let channel = connect(
        &managers[index],
        identity.live.get().client.clone(),
        MANAGER,
    )
    .await
    .ok()?;
    let filters = pb::list_nodes_request::Filters {
        roles: vec![pb::NodeRole::Manager.into()],
        ..Default::default()
    };
    let request = with_deadline(pb::ListNodesRequest {
        filters: Some(filters),
    });
    let nodes = ControlClient::new(channel)
        .max_decoding_message_size(MAX_FROM_MANAGER)
        .list_nodes(request)
        .await
        .ok()?
        .into_inner()
        .nodes;
    let leader = nodes
        .into_iter()
        .filter_map(|node| node.manager_status)
        .find(|status| status.leader)?;
    let address: SocketAddr = leader.addr.parse().ok()?;
    (!address.ip().is_unspecified()).then_some(leader.addr)
}

fn duplicate(listener: TcpListener) -> io::Result<(TcpListener, TcpListener)> {
    let listener = listener.into_std()?;
    let second = listener.try_clone()?;
    Ok((
        TcpListener::from_std(listener)?,
        TcpListener::from_std(second)?,
    ))
}

/// Asks one manager after the other; each sends the request on to the leader.
pub(super) async fn ask(
    advertise: SocketAddr,
    is_external: bool,
    identity: &Identity,
    managers: &[String],
) -> Result<pb::JoinResponse, Status> {
    let mut failure = Status::unavailable("no other manager is known");
    let own = advertise.to_string();
    for manager in managers.iter().filter(|manager| **manager != own) {
        let asked = async {
            let client = identity.live.get().client.clone();
            let mut membership =
                RaftMembershipClient::new(connect(manager, client, MANAGER).await?);
            let mut request = Request::new(pb::JoinRequest {
                addr: advertise.to_string(),
                external_store: is_external,
            });
            request.set_timeout(JOIN);
            membership.join(request).await
        };
        let late = |_| Status::deadline_exceeded("the managers do not answer");
        match timeout(JOIN, asked).await.map_err(late).flatten() {
            Ok(joined) => return Ok(joined.into_inner()),
            Err(status) if status.code() == Code::Unavailable => failure = status,
            Err(status) => return Err(status),
        }
    }
    Err(failure)
}
