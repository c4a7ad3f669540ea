//! Who may call which gRPC service: SwarmKit's authorisation by the role (`OU`) and cluster (`O`) in the caller's certificate.
//! A manager's certificate counts only while the store has the node as a manager. For calls that another manager forwards, `gate` puts the original caller in that manager's place.

use std::net::IpAddr;

use raft_store::State;
use swarm_wire::pb;
use tonic::service::Interceptor;
use tonic::{Extensions, Request, Status};

use super::grpc_store::ClusterStore;
use crate::ca::{MANAGER, WORKER};
use crate::rpc::status_text;
use crate::tls::listen::TlsClient;

/// Workers and managers.
pub(crate) const ANY_NODE: &[&str] = &[WORKER, MANAGER];
pub(crate) const MANAGERS: &[&str] = &[MANAGER];

/// A node whose call was authorised.
#[derive(Clone, Debug)]
pub(crate) struct Caller {
    pub node_id: String,
    pub addr: IpAddr,
}

/// Returns the caller if its certificate is for one of `roles` and this cluster, and its node was not removed.
pub(crate) fn authorize(
    cluster: &ClusterStore,
    extensions: &Extensions,
    roles: &[&str],
) -> Result<Caller, Status> {
    authorize_peer(
        &cluster.view(),
        &cluster.cluster_id,
        peer(extensions)?,
        roles,
    )
}

/// [`authorize`] for a peer and a state of the store.
pub(crate) fn authorize_peer(
    state: &State,
    cluster_id: &str,
    peer: &TlsClient,
    roles: &[&str],
) -> Result<Caller, Status> {
    let caller = authorize_certificate(state, cluster_id, peer, roles)?;
    if !roles.contains(&WORKER) && is_worker(state, &caller.node_id) {
        return Err(wrong_role(&demoted(&caller.node_id)));
    }
    Ok(caller)
}

fn authorize_certificate(
    state: &State,
    cluster_id: &str,
    peer: &TlsClient,
    roles: &[&str],
) -> Result<Caller, Status> {
    check(state, cluster_id, peer, roles).map_err(|status| wrong_role(&status_text(&status)))
}

fn wrong_role(reason: &str) -> Status {
    denied(format!("unauthorized peer role: {reason}"))
}

/// Like [`require`] for managers, but believes the certificate: this manager may have missed the caller's promotion.
pub(crate) fn require_manager_certificate(
    cluster: &ClusterStore,
) -> impl Interceptor + Clone + Send + Sync + 'static + use<> {
    let cluster = cluster.clone();
    move |mut request: Request<()>| {
        let peer = peer(request.extensions())?;
        let caller = authorize_certificate(&cluster.view(), &cluster.cluster_id, peer, MANAGERS)?;
        request.extensions_mut().insert(caller);
        Ok(request)
    }
}

pub(crate) fn is_worker(state: &State, node_id: &str) -> bool {
    let node = state.nodes.get(node_id);
    node.is_some_and(|node| node.role() == pb::NodeRole::Worker)
}

fn demoted(node_id: &str) -> String {
    format!("node {node_id} is not a manager any more")
}

/// Checks that `forwarder` may speak for `origin`: it is a manager of this cluster, and was neither
/// removed nor demoted. A manager that was just demoted still forwards its own node's calls.
pub(crate) fn authorize_forwarder(
    state: &State,
    cluster_id: &str,
    forwarder: &TlsClient,
    origin: &TlsClient,
) -> Result<(), Status> {
    let refused = |reason: String| denied(format!("unauthorized forwarder role: {reason}"));
    let manager = check(state, cluster_id, forwarder, MANAGERS);
    let id = manager
        .map_err(|status| refused(status_text(&status)))?
        .node_id;
    let is_own_call = origin.subject.as_ref().is_some_and(|s| s.node_id == id);
    if is_worker(state, &id) && !is_own_call {
        return Err(refused(demoted(&id)));
    }
    Ok(())
}

fn check(
    state: &State,
    cluster_id: &str,
    peer: &TlsClient,
    roles: &[&str],
) -> Result<Caller, Status> {
    let caller = check_certificate(peer, cluster_id, roles)?;
    // A manager that has just joined knows no objects yet.
    let cluster = state.clusters.get(cluster_id);
    if cluster.is_some_and(|c| c.blacklisted_certificates.contains_key(&caller.node_id)) {
        return Err(removed(&caller.node_id));
    }
    Ok(caller)
}

pub(crate) fn peer(extensions: &Extensions) -> Result<&TlsClient, Status> {
    extensions
        .get()
        .ok_or_else(|| denied("no peer info".into()))
}

/// Returns the caller if its certificate is for one of `roles` and this cluster.
pub(crate) fn check_certificate(
    peer: &TlsClient,
    cluster_id: &str,
    roles: &[&str],
) -> Result<Caller, Status> {
    let Some(subject) = &peer.subject else {
        return Err(Status::permission_denied(
            "no verified chains for remote certificate",
        ));
    };
    if !roles.contains(&subject.role.as_str()) {
        let roles = roles.join(" ");
        return Err(denied(format!(
            "remote certificate not part of OUs: [{roles}]"
        )));
    }
    if subject.cluster_id != cluster_id {
        return Err(denied(format!(
            "remote certificate not part of organization: {cluster_id}"
        )));
    }
    Ok(Caller {
        node_id: subject.node_id.clone(),
        addr: peer.addr.ip().to_canonical(),
    })
}

/// Lets only callers with one of `roles` use a service. Its methods get the [`Caller`] with [`caller`].
pub(crate) fn require(
    cluster: &ClusterStore,
    roles: &'static [&'static str],
) -> impl Interceptor + Clone + Send + Sync + 'static + use<> {
    let cluster = cluster.clone();
    move |mut request: Request<()>| {
        let caller = authorize(&cluster, request.extensions(), roles)?;
        request.extensions_mut().insert(caller);
        Ok(request)
    }
}

/// The caller of a service behind [`require`].
pub(crate) fn caller<T>(request: &Request<T>) -> Result<Caller, Status> {
    let caller = request.extensions().get::<Caller>();
    caller.cloned().ok_or_else(|| denied("no peer info".into()))
}

pub(crate) fn removed(node_id: &str) -> Status {
    denied(format!("node {node_id} was removed from swarm"))
}

fn denied(reason: String) -> Status {
    Status::permission_denied(format!("Permission denied: {reason}"))
}
