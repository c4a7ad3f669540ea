//! Moves this host's VTEP into an encrypting tunnel between the hosts and back, while containers
//! run.
//!
//! The caller stops the exchange of peers, calls [`Controller::translate_vteps`], sets the new
//! VTEP, and calls [`Controller::complete_vtep_move`].

use std::net::IpAddr;

use engine_types::Result;
use peers::RemoteEndpoint;

use super::Controller;
use super::peers::store;
use super::tunnels::{Source, change_tunnels, flush_neighbours};
use crate::context::Context;
use crate::store::PEERS;

impl Controller {
    /// Returns this host's VTEP if it is in the tunnel.
    pub fn vtep_in_tunnel(&self) -> Option<IpAddr> {
        let host = &self.0.state().host;
        host.vtep_ns.as_ref().and(host.vtep)
    }

    /// Like [`Self::set_vtep`], for the address of the tunnel's device in the namespace `netns`.
    pub async fn set_vtep_in_tunnel(&self, address: IpAddr, netns: &str) {
        let source = Source {
            address,
            vpn: None,
            netns: Some(netns.into()),
        };
        self.change_vtep(Some(address), Some(source)).await;
    }

    /// Replaces the VTEPs of all peers, so that packets need not wait for their announcements. The
    /// kernel follows when this host's VTEP changes. A peer without a new VTEP is removed.
    pub async fn translate_vteps(&self, translate: impl Fn(IpAddr) -> Option<IpAddr>) {
        self.0.state().nodes.clear();
        let networks = Vec::from_iter(self.0.state().remote.keys().cloned());
        let mut translated = Vec::new();
        for network in networks {
            let mut moved = Vec::new();
            let mut unknown = Vec::new();
            if let Some(remote) = self.0.state().remote.get(&network) {
                for (id, peer) in remote.peers.iter() {
                    let Some(vtep) = translate(peer.vtep) else {
                        unknown.push((id.to_string(), None));
                        continue;
                    };
                    // The clock of the next exchange starts anew.
                    let peer = RemoteEndpoint {
                        vtep,
                        announced: 0,
                        ..peer.clone()
                    };
                    moved.push((id.to_string(), Some(peer)));
                }
            }
            self.set_peers(&network, unknown).await;
            translated.push((network, moved));
        }
        for (network, moved) in translated {
            store(&self.0, PEERS, &network, &moved);
            if let Some(remote) = self.0.state().remote.get_mut(&network) {
                for (id, peer) in moved {
                    remote.peers.set(id, peer);
                }
            }
        }
    }

    /// Adapts running containers to the new VTEP. Fails unless the kernel has all rows for it.
    pub async fn complete_vtep_move(&self) -> Result<()> {
        let context = &self.0;
        let networks: Vec<String> = {
            let state = context.state();
            let overlays = state.all_networks().filter(|n| state.is_on_demand(n));
            overlays.map(|n| n.id.clone()).collect()
        };
        flush_neighbours(context, &networks).await;
        for id in &networks {
            follow_family(context, id).await?;
        }
        change_tunnels(context, |_| {}).await
    }
}

/// Gives a network the MTU for the VTEP's IP family, which it also gets on hosts that add it later.
async fn follow_family(context: &Context, id: &str) -> Result<()> {
    let tunnel_v6 = context.state().host.has_v6_tunnel();
    let outdated = || {
        let network = context.state().network(id).ok().cloned();
        network.filter(|network| network.tunnel_v6 != tunnel_v6)
    };
    if outdated().is_none() {
        return Ok(());
    }
    let lock = context.network_locks.exclusive(id).await;
    let Some(mut network) = outdated() else {
        return Ok(());
    };
    network.tunnel_v6 = tunnel_v6;
    context.commit_network(&lock, Some(network)).await
}
