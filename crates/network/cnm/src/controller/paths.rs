//! Path MTUs and NIC offloads of tunnels.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use async_trait::async_trait;
use engine_types::Result;
use netstate::Ns;
use netstate::ethtool::Offload;
use path_probe::{Ingress, InnerPath, PathChange, Tunnels};

use super::Controller;
use super::tunnels::change_tunnels;
use crate::driver::EncryptingDevices;
use crate::model::Network;
use crate::state::State;

/// The cause may pass, such as a lack of pids.
const RETRY: std::time::Duration = std::time::Duration::from_secs(10);

impl Controller {
    /// Measures the path MTU to each node until it is dropped.
    pub async fn follow_path_mtus(&self, vtep: IpAddr) {
        // At boot, a VPN or DHCP may bring the address later.
        while !netstate::has_address(vtep) {
            tokio::time::sleep(netstate::ADDRESS_CHECK).await;
        }
        let mut has_warned = false;
        while let Err(error) =
            path_probe::follow_path_mtus(self.0.kernel.as_ref(), self, vtep).await
        {
            if !std::mem::replace(&mut has_warned, true) {
                tracing::warn!(%vtep, %error, "cannot probe the path MTU to other nodes: large packets may be lost");
            }
            tokio::time::sleep(RETRY).await;
        }
    }

    /// Checks whether network cards break tunnelled packets, until all is known or this is dropped.
    pub async fn follow_offloads(&self) {
        path_probe::follow_offloads(self.0.kernel.as_ref(), self).await;
    }
}

#[async_trait]
impl Tunnels for Controller {
    fn nodes(&self, own: IpAddr) -> BTreeMap<IpAddr, u32> {
        let mut state = self.0.state();
        let mut nodes = BTreeMap::new();
        // The host's addresses do not reach nodes in the tunnel, which measures its paths itself.
        if state.host.vtep_ns.is_some() && state.host.vtep != Some(own) {
            return nodes;
        }
        for network in state.all_networks().filter(|n| state.is_in_use(&n.id)) {
            let Some(mtu) = underlay_mtu(&state, network) else {
                continue;
            };
            let reachable = state.nodes_on(&network.id);
            for node in reachable.filter(|node| node.is_ipv4() == own.is_ipv4()) {
                let longest: &mut u32 = nodes.entry(node).or_default();
                *longest = mtu.max(*longest);
            }
        }
        // A node that comes back is measured again.
        state.path_mtus.retain(|node, _| nodes.contains_key(node));
        nodes
    }

    async fn busy_nodes(&self) -> Option<BTreeSet<IpAddr>> {
        // The fast path tells where packets went. For networks without it, there is only the device's counter. Encrypted networks
        // use the counter too, because their packets to Docker's nodes do not take the fast path.
        let (networks, devices): (Vec<String>, Vec<_>) = {
            let state = self.0.state();
            let is_slow = |n: &&Network| {
                state.tunnel_driver(n).is_some_and(|driver| {
                    driver.fast_path(n, &state.host).is_err()
                        || driver.encrypting_devices(n).is_some()
                })
            };
            let networks = state
                .all_networks()
                .filter(is_slow)
                .filter(|n| state.is_in_use(&n.id));
            let devices = networks.flat_map(|n| {
                tunnel_devices(&state, n)
                    .into_iter()
                    .map(|device| (n.id.clone(), device))
            });
            devices.unzip()
        };
        let traffic = self.0.kernel.recent_traffic(devices.clone()).await.ok()?;
        let mut busy = BTreeSet::from_iter(traffic.hosts);
        let counted = devices
            .iter()
            .cloned()
            .zip(traffic.sent_packets.iter().copied());
        let former = std::mem::replace(&mut *self.0.sent_packets.lock(), counted.collect());
        let state = self.0.state();
        for ((network, device), sent) in networks.iter().zip(&devices).zip(traffic.sent_packets) {
            if sent != former.get(device).copied().unwrap_or_default() {
                busy.extend(state.nodes_on(network));
            }
        }
        Some(busy)
    }

    fn namespaces_to(&self, node: IpAddr) -> BTreeSet<Ns> {
        let state = self.0.state();
        let networks = state.networks_to(node);
        let networks = networks.filter(|n| underlay_mtu(&state, n).is_some());
        let sandboxes = networks.flat_map(|n| state.endpoints_on(&n.id));
        let sandboxes = sandboxes.filter_map(|(sandbox, _)| sandbox.ns());
        let encrypted = encrypting_devices(&state, node).map(|devices| devices.ns);
        sandboxes.chain(encrypted).collect()
    }

    fn encrypted_path(&self, node: IpAddr, mtu: u32) -> Option<InnerPath> {
        let state = self.0.state();
        let devices = encrypting_devices(&state, node)?;
        Some(InnerPath {
            ns: devices.ns,
            own: state.host.vtep?,
            mtu: (devices.mtu)(mtu),
        })
    }

    fn report_path(&self, change: &PathChange) {
        let PathChange {
            node, mtu, former, ..
        } = *change;
        let mut state = self.0.state();
        state.path_mtus.insert(node, mtu);
        for network in state.networks_to(node) {
            let Some(full) = underlay_mtu(&state, network).filter(|full| *full > mtu.min(former))
            else {
                continue;
            };
            let attributes = [
                ("node".to_owned(), node.to_string()),
                ("path_mtu".to_owned(), mtu.min(full).to_string()),
            ];
            let events = &self.0.events;
            events.emit_with("path_mtu", network, attributes.into());
        }
    }

    fn ingress(&self) -> Option<Ingress> {
        let state = self.0.state();
        // No NIC sees the VXLAN packets, and probes would wake idle peers.
        if state.host.vtep_ns.is_some() {
            return None;
        }
        ingress(&state)
    }

    fn devices(&self) -> Vec<(Ns, String)> {
        let state = self.0.state();
        let networks = state.all_networks().filter(|n| state.is_in_use(&n.id));
        networks.flat_map(|n| tunnel_devices(&state, n)).collect()
    }

    fn disabled_offload(&self) -> Option<Offload> {
        self.0.state().host.disabled_offload
    }

    async fn disable_offload(&self, offload: Option<Offload>) -> Result<()> {
        change_tunnels(&self.0, |state| state.host.disabled_offload = offload).await
    }

    fn report_offload(&self, node: IpAddr, offload: Offload) {
        let action = match offload {
            Offload::Checksums => "checksum_offload_off",
            Offload::Segmentation => "segmentation_offload_off",
        };
        let attributes = [("node".to_owned(), node.to_string())];
        let state = self.0.state();
        if let Some(network) = state.all_networks().find(|n| n.ingress) {
            let events = &self.0.events;
            events.emit_with(action, network, attributes.into());
        }
    }
}

/// This node's and the other nodes' endpoints on the ingress network.
pub(super) fn ingress(state: &State) -> Option<Ingress> {
    let sandbox = state.ingress_sandbox()?;
    let inside = sandbox.endpoints.iter().find(|e| !e.is_gateway)?;
    let network = state.network(&inside.network).ok()?;
    let remote = state.remote.get(&network.id).into_iter();
    let endpoints = remote.flat_map(|remote| {
        let is_task = |id: &str| {
            let record = remote.names().get(id);
            record.is_some_and(|record| !record.service.ingress_ports.is_empty())
        };
        remote.peers.iter().filter(move |(id, _)| !is_task(id))
    });
    let others = endpoints.filter(|(_, peer)| Some(peer.vtep) != state.host.vtep);
    let others = others.filter_map(|(_, peer)| Some((peer.destinations.first()?.addr(), peer.mac)));
    Some(Ingress {
        ns: sandbox.ns()?,
        link: inside.ifname.clone(),
        own: (inside.ips().next()?, inside.mac),
        others: others.collect(),
        tunnel: tunnel_devices(state, network).into_iter().next(),
    })
}

fn underlay_mtu(state: &State, network: &Network) -> Option<u32> {
    state.tunnel_driver(network)?.underlay_mtu(network)
}

pub(super) fn tunnel_devices(state: &State, network: &Network) -> Vec<(Ns, String)> {
    let driver = state.tunnel_driver(network);
    driver.map_or(Vec::new(), |driver| driver.tunnel_devices(network))
}

fn encrypting_devices(state: &State, node: IpAddr) -> Option<EncryptingDevices> {
    let mut networks = state.networks_to(node);
    networks.find_map(|network| state.tunnel_driver(network)?.encrypting_devices(network))
}
