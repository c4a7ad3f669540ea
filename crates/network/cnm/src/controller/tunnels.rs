//! The address that other hosts send tunnelled packets to.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, UdpSocket};
use std::path::Path;
use std::sync::Weak;
use std::time::Duration;

use engine_types::{Error, Result};
use netstate::{KernelNetwork, Ns};
use serde::{Deserialize, Serialize};

use super::Controller;
use super::encryption::update_encrypted_tunnel;
use super::gateway_bridge::ensure_gateway_bridge;
use crate::context::Context;
use crate::desired::{peer_rows, sandbox_rows};
use crate::service::update::update_services;
use crate::state::State;
use crate::store::{Records, TUNNEL_SOURCE, VTEP, warn_if_delayed};

/// How often to look whether `br_netfilter` was loaded or removed.
const MODULE_CHECK: Duration = Duration::from_secs(10);
/// The kinds of links that VPNs create.
const VPN_KINDS: [&str; 2] = ["tun", "wireguard"];

/// The source of tunnelled packets. It is stored, because the address may be missing when the daemon
/// restarts, and packets without a source would leave by the default route.
#[derive(Serialize, Deserialize)]
pub(super) struct Source {
    pub address: IpAddr,
    pub vpn: Option<String>,
    /// The name of the namespace that has the address, if that is not the host's.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub netns: Option<String>,
}

impl Controller {
    /// Returns the VXLAN port of the overlay networks that have endpoints on this host.
    pub fn vxlan_port(&self) -> Option<u16> {
        let state = self.0.state();
        let mut used = state.all_networks().filter(|n| state.is_in_use(&n.id));
        used.find(|n| state.tunnel_driver(n).is_some())
            .map(|n| n.vxlan_port)
    }

    pub fn vtep(&self) -> Option<IpAddr> {
        self.0.state().host.vtep
    }

    /// Sets this host's tunnel address; `None` while it shares no networks with others. Existing tunnels are changed.
    pub async fn set_vtep(&self, vtep: Option<IpAddr>) {
        match tunnel_source(self.0.kernel.as_ref(), &self.0.store, vtep).await {
            Ok(source) => self.change_vtep(vtep, source).await,
            Err(error) => tracing::error!(%error, "cannot change the address of tunnels"),
        }
    }

    /// Like [`Self::set_vtep`], for an address that is this host's even if it is missing now.
    /// `interface` is the one that the user has named. It counts as a VPN's while it does not exist,
    /// so call this again when the address is back.
    pub async fn set_own_vtep(&self, address: IpAddr, interface: Option<&str>) {
        let mut vpn = None;
        // An address with a label has a name such as `eth0:1`.
        if let Some(link) = interface.and_then(|name| name.split(':').next()) {
            let kind = self.0.kernel.link_kind(link.into()).await.ok().flatten();
            if kind.is_none_or(|kind| VPN_KINDS.contains(&kind.as_str())) {
                vpn = Some(link.into());
            }
        }
        let source = Source {
            address,
            vpn,
            netns: None,
        };
        self.change_vtep(Some(address), Some(source)).await;
    }

    pub(super) async fn change_vtep(&self, vtep: Option<IpAddr>, source: Option<Source>) {
        let context = &self.0;
        // Beside Docker, that bridge is Docker's.
        let has_bridges = context.state().drivers.get("bridge").is_ok();
        if vtep.is_some()
            && has_bridges
            && let Err(error) = ensure_gateway_bridge(context).await
        {
            tracing::error!(%error, "containers on overlay networks will have no default route");
        }
        if vtep.is_none() {
            context.state().nodes.clear();
        }
        context.nodes_changed.notify_one();
        warn_if_delayed(context.store.set(TUNNEL_SOURCE, "", source.as_ref()));
        let vpn = source.as_ref().and_then(|source| source.vpn.clone());
        let vtep_ns = source
            .as_ref()
            .and_then(|source| source.netns.clone())
            .map(Ns::Named);
        let source = source.map(|source| source.address);
        let is_current = {
            let host = &context.state().host;
            host.vtep == vtep
                && host.tunnel_source == source
                && host.vpn == vpn
                && host.vtep_ns == vtep_ns
        };
        if is_current {
            return;
        }
        let kernel_esp = kernel_esp(context.kernel.as_ref(), vtep).await;
        let changed = change_tunnels(context, |state| {
            state.host.vtep = vtep;
            state.host.kernel_esp = kernel_esp.unwrap_or(false);
            state.host.tunnel_source = source;
            state.host.vpn = vpn;
            state.host.vtep_ns = vtep_ns;
            context.nodes_changed.notify_one();
            if let Err(error) = context.store.set(VTEP, "", vtep.as_ref()) {
                tracing::warn!(%error, "cannot store the address of tunnels");
            }
        });
        if let Err(error) = changed.await {
            tracing::error!(%error, "cannot change the address of tunnels");
        }
        update_encrypted_tunnel(context);
    }
}

/// Returns the address if it is or was one of this host's. Otherwise a router translates it, and the
/// route determines the source address.
pub(super) async fn tunnel_source(
    kernel: &dyn KernelNetwork,
    store: &Records,
    vtep: Option<IpAddr>,
) -> Result<Option<Source>> {
    let Some(vtep) = vtep else {
        return Ok(None);
    };
    let stored: Option<(_, Source)> = store.all(TUNNEL_SOURCE)?.pop();
    if let Some((_, source)) = stored
        && source.address == vtep
    {
        return Ok(Some(source));
    }
    let is_own = move || UdpSocket::bind((vtep, 0)).is_ok();
    let is_own = netstate::run_in(kernel, &Ns::Host, is_own).await;
    let is_own = is_own.map_err(Error::system)?;
    Ok(is_own.then_some(Source {
        address: vtep,
        vpn: None,
        netns: None,
    }))
}

/// Whether the kernel can encrypt packets to hosts with Docker's daemon. It is only asked if there can be such hosts.
pub(super) async fn kernel_esp(kernel: &dyn KernelNetwork, vtep: Option<IpAddr>) -> Result<bool> {
    if vtep.is_none() {
        return Ok(false);
    }
    let has_esp = netstate::run_in(kernel, &Ns::Host, netstate::has_esp).await;
    has_esp.map_err(Error::system)
}

pub(super) fn has_bridge_netfilter() -> bool {
    Path::new("/proc/sys/net/bridge").exists()
}

/// Updates the overlay networks when the module `br_netfilter` comes or goes.
pub(super) async fn follow_bridge_netfilter(context: Weak<Context>) {
    loop {
        tokio::time::sleep(MODULE_CHECK).await;
        let Some(context) = context.upgrade() else {
            return;
        };
        let is_loaded = has_bridge_netfilter();
        if context.state().host.bridge_netfilter == is_loaded {
            continue;
        }
        let changed = change_tunnels(&context, |state| state.host.bridge_netfilter = is_loaded);
        if let Err(error) = changed.await {
            tracing::warn!(%error, "cannot adapt overlay networks to br_netfilter");
        }
    }
}

/// Changes a setting of all tunnels, and applies the rows that follow from it.
pub(super) async fn change_tunnels(
    context: &Context,
    change: impl FnOnce(&mut State),
) -> Result<()> {
    let networks: Vec<String> = {
        let state = context.state();
        let on_demand = state.all_networks().filter(|n| state.is_on_demand(n));
        on_demand.map(|n| n.id.clone()).collect()
    };
    let locks = context.lock_network_rows(&networks).await;
    let former_ns = context.state().host.vtep_ns.clone();
    change(&mut context.state());
    if context.state().host.vtep_ns != former_ns {
        move_sockets(context, &networks).await;
    }
    let rows: BTreeMap<_, _> = {
        let mut state = context.state();
        let mut rows: Vec<_> = Vec::new();
        for id in &networks {
            if let Some(services) = state.networks.services_mut(id) {
                services.mark_all();
            }
            let sandboxes = state.endpoints_on(id).map(|(sandbox, _)| sandbox);
            rows.extend(sandboxes.flat_map(|s| sandbox_rows(&state, s)));
            rows.extend(peer_rows(&state, id, &state.destinations(id)));
        }
        rows.into_iter().collect()
    };
    let changed = context.set_rows(rows.into_iter().collect()).await;
    drop(locks);
    update_services(context, &networks).await;
    changed
}

/// Replaces the VXLAN devices of one network after the other. In one batch, the first network would
/// lack its peers until the last one is done. The caller applies all rows afterwards.
async fn move_sockets(context: &Context, networks: &[String]) {
    for id in networks {
        let rows = {
            let state = context.state();
            let mut rows = peer_rows(&state, id, &state.destinations(id));
            for (sandbox, endpoint) in state.endpoints_on(id) {
                let owner = format!("endpoint/{}", endpoint.id);
                rows.extend(sandbox_rows(&state, sandbox).remove_entry(&owner));
            }
            rows
        };
        if let Err(error) = context.set_rows(rows).await {
            tracing::debug!(network = id, %error, "cannot move a network's VXLAN sockets");
        }
        // The process can only start once its device exists.
        if needs_encrypting_process(&context.state(), id) {
            update_encrypted_tunnel(context);
        }
        flush_neighbours(context, std::slice::from_ref(id)).await;
    }
}

fn needs_encrypting_process(state: &State, id: &str) -> bool {
    let devices = || {
        let network = state.network(id).ok()?;
        state.tunnel_driver(network)?.encrypting_devices(network)
    };
    state.host.vtep_ns.is_none() && state.is_in_use(id) && devices().is_some()
}

/// Makes containers ask for the MAC of gateways and services again, which depends on the VTEP.
pub(super) async fn flush_neighbours(context: &Context, networks: &[String]) {
    let sandboxes: BTreeSet<Ns> = {
        let state = context.state();
        let endpoints = networks.iter().flat_map(|id| state.endpoints_on(id));
        endpoints.filter_map(|(sandbox, _)| sandbox.ns()).collect()
    };
    for ns in sandboxes {
        // The container may have ended, and its namespace with it.
        if let Ok(Err(error)) = context.run_in(&ns, netstate::flush_neighbours).await {
            tracing::warn!(%ns, %error, "cannot flush a container's neighbour cache");
        }
    }
}
