//! Endpoints on other hosts.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use disk::Table;
use ipnet::IpNet;
use peers::{Identity, NameRecord, RemoteEndpoint};
use serde::{Serialize, de::DeserializeOwned};

use super::Controller;
use super::encryption::update_encrypted_tunnel;
use super::names::{update_names, update_names_soon};
use super::policy_filter::keep_filters;
use crate::context::Context;
use crate::desired::peer_rows;
use crate::sandbox::announce::announce_peers;
use crate::service::ingress::end_connections_to;
use crate::store::{IDENTITIES, NAMES, PEERS};

/// The most peers whose rows go to the kernel at once. Other changes wait no longer than for these, and they take little memory.
const PEERS_AT_ONCE: usize = 512;

/// Changes of a network's endpoints on other hosts, by id and in their order; `None` removes.
pub(super) type Changes<T> = Vec<(String, Option<T>)>;

impl Controller {
    /// Sets the peer through which an endpoint on another host is reached; `None` if the endpoint is gone.
    pub async fn set_peer(&self, network: &str, endpoint: &str, peer: Option<RemoteEndpoint>) {
        self.set_peers(network, vec![(endpoint.to_owned(), peer)])
            .await;
    }

    pub(super) async fn set_peers(&self, network: &str, mut peers: Changes<RemoteEndpoint>) {
        let context = &self.0;
        let locks = context.lock_network_rows(&[network.to_owned()]).await;
        let (changed, gone) = {
            let mut state = context.state();
            let remote = state.remote.entry(network.to_owned()).or_default();
            let (mut changed, mut gone) = (BTreeSet::new(), Vec::new());
            peers.retain(|(endpoint, peer)| {
                if remote.peers.get(endpoint) == peer.as_ref() {
                    return false;
                }
                // See `named_without_peer`.
                let is_still_named =
                    peer.is_none() && remote.names().contains_key(endpoint.as_str());
                for to in remote.peers.set(remote.id(endpoint), peer.clone()) {
                    // Also if a later change gives the address to another endpoint.
                    if !is_still_named && remote.peers.claims(to).next().is_none() {
                        gone.push(to.addr());
                    }
                    changed.insert(to);
                }
                true
            });
            for (endpoint, _) in &peers {
                state.mark_remote_member(network, endpoint);
            }
            (state.is_in_use(network).then_some(changed), gone)
        };
        if peers.is_empty() {
            return;
        }
        // A new peer's policy may need filters on this host. They come before its forwarding
        // entries.
        keep_filters(context, [&network.to_owned()], None).await;
        update_encrypted_tunnel(context);
        let changed = Vec::from_iter(changed.into_iter().flatten());
        store(context, PEERS, network, &peers);
        apply_peers(context, network, &changed).await;
        announce_peers(context, network, &changed).await;
        let addresses = changed.iter().map(IpNet::addr);
        let was_refusing = context
            .state()
            .networks
            .services_mut(network)
            .is_some_and(|services| services.mark_refusing(addresses));
        drop(locks);
        // Otherwise a client that is reset could be sent to the same task again.
        if was_refusing || !gone.is_empty() {
            update_names(context, &[network.to_owned()]).await;
        }
        if !gone.is_empty() {
            end_connections_to(context, network, &gone).await;
        }
    }

    /// Sets the names of an endpoint on another host; `None` if it has none. Resolvers and services follow in a moment.
    pub async fn set_names(&self, network: &str, endpoint: &str, record: Option<NameRecord>) {
        if self.note_names(network, vec![(endpoint.to_owned(), record)]) {
            update_names_soon(&self.0, network);
        }
    }

    /// Returns the addresses of the endpoints that lose their names by these changes, and have lost their peers before.
    /// Their connections are reset only now, because the clients could have been sent to them again.
    pub(super) fn named_without_peer(
        &self,
        network: &str,
        names: &Changes<NameRecord>,
    ) -> Vec<IpAddr> {
        let state = self.0.state();
        let removed = names.iter().filter(|(_, record)| record.is_none());
        removed
            .filter_map(|(endpoint, _)| state.remote.get(network)?.names().get(endpoint.as_str()))
            .flat_map(|record| record.addresses())
            .filter(|address| state.peer_at(network, *address).is_none())
            .collect()
    }

    /// Returns whether any has changed. The caller has resolvers and services updated.
    pub(super) fn note_names(&self, network: &str, mut names: Changes<NameRecord>) -> bool {
        let mut state = self.0.state();
        names.retain(|(endpoint, record)| state.set_names(network, endpoint, record.clone()));
        drop(state);
        store(&self.0, NAMES, network, &names);
        !names.is_empty()
    }

    /// Returns whether any has changed. The caller has the policy filters updated.
    pub(super) fn note_identities(
        &self,
        network: &str,
        mut identities: Changes<Arc<Identity>>,
    ) -> bool {
        let mut state = self.0.state();
        identities
            .retain(|(endpoint, identity)| state.set_identity(network, endpoint, identity.clone()));
        drop(state);
        store(&self.0, IDENTITIES, network, &identities);
        !identities.is_empty()
    }

    /// Removes all endpoints of a network on other hosts that are not among these. After a restart, the store still has those
    /// that were removed while the daemon was down.
    pub(crate) async fn retain_remote(&self, network: &str, endpoints: &BTreeSet<String>) {
        let stale: Vec<String> = {
            let state = self.0.state();
            let known = state.remote.get(network).map(|remote| remote.ids());
            let known = known.into_iter().flatten();
            let stale = known.filter(|id| !endpoints.contains(&***id));
            stale.map(ToString::to_string).collect()
        };
        self.note_identities(network, stale.iter().map(|id| (id.clone(), None)).collect());
        self.note_names(network, stale.iter().map(|id| (id.clone(), None)).collect());
        self.set_peers(network, stale.into_iter().map(|id| (id, None)).collect())
            .await;
        // Also without a change: an exchange that was dropped may have noted names and not applied them.
        update_names_soon(&self.0, network);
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

pub(super) fn store<T: Serialize + DeserializeOwned>(
    context: &Context,
    table: Table,
    network: &str,
    changes: &Changes<T>,
) {
    let entries = changes
        .iter()
        .map(|(endpoint, value)| (format!("{network}/{endpoint}"), value.as_ref()));
    context.store.set_soon(table, entries);
}

/// Applies the rows of the peers with these destinations. Those that the kernel refuses do not hold
/// up the others, and are tried again later. The caller holds the lock of the network's rows.
pub(super) async fn apply_peers(context: &Context, network: &str, destinations: &[IpNet]) {
    for some in destinations.chunks(PEERS_AT_ONCE) {
        apply_some_peers(context, network, some).await;
    }
}

async fn apply_some_peers(context: &Context, network: &str, destinations: &[IpNet]) {
    let rows = peer_rows(&context.state(), network, destinations);
    if rows.len() > 1 && context.set_rows(rows).await.is_ok() {
        return;
    }
    let rows = peer_rows(&context.state(), network, destinations);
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
