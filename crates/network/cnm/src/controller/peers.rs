//! Endpoints on other hosts.

use std::collections::BTreeSet;
use std::net::IpAddr;

use ipnet::IpNet;
use peers::{NameRecord, RemoteEndpoint};

use super::Controller;
use super::encryption::update_encrypted_tunnel;
use super::names::update_names_soon;
use crate::context::Context;
use crate::desired::peer_rows;
use crate::service::ingress::end_connections_to;
use crate::store::{NAMES, PEERS};

impl Controller {
    /// Sets the peer through which an endpoint on another host is reached; `None` if the endpoint is gone.
    pub async fn set_peer(&self, network: &str, endpoint: &str, peer: Option<RemoteEndpoint>) {
        let context = &self.0;
        let _locks = context.lock_network_rows(&[network.to_owned()]).await;
        let key = format!("{network}/{endpoint}");
        let (changed, gone) = {
            let mut state = context.state();
            let remote = state.remote.entry(network.to_owned()).or_default();
            if remote.peers.get(endpoint) == peer.as_ref() {
                return;
            }
            let changed = remote.peers.set(endpoint, peer.clone());
            let changed: Vec<IpNet> = changed.into_iter().collect();
            let is_gone = |to: &&IpNet| remote.peers.claims(**to).next().is_none();
            let gone = changed.iter().filter(is_gone);
            let gone: Vec<IpAddr> = gone.map(IpNet::addr).collect();
            if let Err(error) = context.store.set(PEERS, &key, peer.as_ref()) {
                tracing::warn!(network, endpoint, %error, "cannot store a peer: after a restart of the daemon it is unknown until its host announces it again");
            }
            (state.is_in_use(network).then_some(changed), gone)
        };
        update_encrypted_tunnel(context);
        if let Some(changed) = changed {
            apply_peers(context, network, &changed).await;
        }
        if !gone.is_empty() {
            end_connections_to(context, network, &gone).await;
        }
    }

    /// Sets the names of an endpoint on another host; `None` if it has none. Resolvers and services follow in a moment.
    pub async fn set_names(&self, network: &str, endpoint: &str, record: Option<NameRecord>) {
        let context = &self.0;
        let mut state = context.state();
        if !state.set_names(network, endpoint, record.clone()) {
            return;
        }
        let key = format!("{network}/{endpoint}");
        if let Err(error) = context.store.set(NAMES, &key, record.as_ref()) {
            tracing::warn!(network, endpoint, %error, "cannot store a name: after a restart of the daemon it is unknown until its host announces it again");
        }
        drop(state);
        update_names_soon(context, network);
    }

    /// Removes all endpoints of a network on other hosts that are not among these. After a restart, the store still has those
    /// that were removed while the daemon was down.
    pub(crate) async fn retain_remote(&self, network: &str, endpoints: &BTreeSet<String>) {
        let stale: Vec<String> = {
            let state = self.0.state();
            let known = state.remote.get(network).map(|remote| remote.ids());
            let known = known.into_iter().flatten();
            let stale = known.filter(|id| !endpoints.contains(*id));
            stale.cloned().collect()
        };
        for endpoint in stale {
            self.set_peer(network, &endpoint, None).await;
            self.set_names(network, &endpoint, None).await;
        }
    }

    /// Another node of the swarm has joined or left.
    pub(super) fn set_node(&self, address: IpAddr, present: bool) {
        let mut state = self.0.state();
        match present {
            true => state.nodes.insert(address),
            false => state.nodes.remove(&address),
        };
        self.0.nodes_changed.notify_one();
    }
}

/// Applies the rows of the peers with these destinations. Those that the kernel refuses do not hold
/// up the others, and are tried again later. The caller holds the lock of the network's rows.
pub(super) async fn apply_peers(context: &Context, network: &str, destinations: &[IpNet]) {
    let rows = peer_rows(&context.state(), network, destinations);
    if rows.len() > 1 && context.set_rows(rows.clone()).await.is_ok() {
        return;
    }
    let (mut refused, mut last_error) = (Vec::new(), None);
    for (destination, rows) in destinations.iter().zip(rows) {
        if let Err(error) = context.set_rows(vec![rows]).await {
            refused.push(*destination);
            last_error = Some(error);
        }
    }
    if let (Some(error), Some(destination)) = (last_error, refused.last()) {
        tracing::error!(network, %destination, refused = refused.len(), %error, "cannot change the forwarding entries of a peer: trying again");
        context.retry_later(network, &refused);
    }
}
