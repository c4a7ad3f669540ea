//! Allocates and releases addresses, and reads those in use from the stored objects.

use std::collections::BTreeSet;
use std::net::IpAddr;

use ipam::Addresses;
use ipnet::IpNet;
use raft_store::State;
use swarm_wire::pb;

use super::fixed;
use super::leases::Need;
use super::subnets::{Holder, Networks, UsedAddress};
use crate::ext::TaskExt;

impl Networks {
    pub fn used_by(&self, holder: &Holder) -> BTreeSet<UsedAddress> {
        self.held(holder).iter().cloned().collect()
    }

    fn held(&self, holder: &Holder) -> &[UsedAddress] {
        self.used.get(holder).map_or(&[], Vec::as_slice)
    }

    pub fn holds(&self, holder: &Holder, address: &UsedAddress) -> bool {
        self.held(holder).contains(address)
    }

    /// Returns how many objects use an address that is in use.
    pub fn holders(&self, address: &UsedAddress) -> usize {
        1 + self.shared.get(address).copied().unwrap_or_default()
    }

    /// Sets the addresses that an object uses: reserves the new ones and releases those that it no longer uses. Others may use them,
    /// too: an address is free when the last one has released it.
    pub fn set_used(&mut self, holder: Holder, wanted: BTreeSet<UsedAddress>) {
        self.leases.consume(&holder, &wanted);
        if self.held(&holder).iter().eq(&wanted) {
            return;
        }
        let mut used = self.used_by(&holder);
        for (network, address) in used.difference(&wanted) {
            let shared = self.shared.remove(&(network.clone(), *address));
            if let Some(others) = shared.filter(|others| *others > 1) {
                self.shared.insert((network.clone(), *address), others - 1);
            }
            if let Some(addresses) = self.addresses(network, *address) {
                if shared.is_none() {
                    addresses.release(*address);
                }
                self.released = true;
            }
        }
        used.retain(|address| wanted.contains(address));
        for (network, address) in wanted {
            if used.contains(&(network.clone(), address)) {
                continue;
            }
            // There is no result if the network was removed.
            if let Some(claimed) = self.addresses(&network, address).map(|a| a.claim(address)) {
                if claimed.is_err() {
                    *self.shared.entry((network.clone(), address)).or_default() += 1;
                }
                used.insert((network, address));
            }
        }
        if used.is_empty() {
            self.used.remove(&holder);
        } else {
            // `collect` would reserve room for at least four.
            let mut sorted = Vec::with_capacity(used.len());
            sorted.extend(used);
            self.used.insert(holder, sorted);
        }
    }

    fn addresses(&mut self, network: &str, address: IpAddr) -> Option<&mut Addresses> {
        let allocated = self.allocated.get_mut(network)?;
        allocated
            .subnets
            .iter_mut()
            .find(|a| a.subnet().contains(&address))
    }

    /// Allocates an address of each family that the network has: the `requested` or the next free one. Returns them with their
    /// prefix lengths, IPv4 first, since Docker's nodes only use the first. On failure some may stay in use.
    pub fn allocate_addresses(
        &mut self,
        holder: &Holder,
        network: &str,
        requested: &[IpAddr],
    ) -> Result<Vec<String>, String> {
        let families = self.families(network)?;
        if let Some(foreign) = requested.iter().find(|a| !families.contains(&a.is_ipv6())) {
            return Err(in_no_subnet(*foreign));
        }
        let requested = |v6: bool| requested.iter().copied().find(|a| a.is_ipv6() == v6);
        let families = families.into_iter();
        families
            .map(|v6| self.allocate_address(holder, network, v6, requested(v6)))
            .collect()
    }

    /// Returns the network's address families: `false` for IPv4, which comes first, `true` for IPv6.
    pub fn families(&self, network: &str) -> Result<BTreeSet<bool>, String> {
        let allocated = self.allocated.get(network);
        let allocated = allocated.ok_or_else(|| not_allocated(network))?;
        let subnets = allocated.subnets.iter();
        Ok(subnets.map(|a| a.subnet().addr().is_ipv6()).collect())
    }

    /// Allocates the `requested` or the next free address of the family. Returns it with its prefix length. The holder may have the
    /// requested one already.
    pub fn allocate_address(
        &mut self,
        holder: &Holder,
        network: &str,
        v6: bool,
        mut requested: Option<IpAddr>,
    ) -> Result<String, String> {
        let is_held =
            requested.is_some_and(|address| self.holds(holder, &(network.to_owned(), address)));
        let allocated = self.allocated.get_mut(network);
        let allocated = allocated.ok_or_else(|| not_allocated(network))?;
        let is_free = |address: IpAddr| {
            let mut subnets = allocated.subnets.iter();
            subnets.any(|a| a.subnet().contains(&address) && !a.is_used(address))
        };
        if let Some(plugin) = &allocated.ipam_plugin
            && requested.is_none_or(is_free)
        {
            let need = Need {
                holder: holder.clone(),
                network: network.to_owned(),
                v6,
            };
            requested = Some(self.leases.get(plugin, need, requested, is_free)?);
        }
        let mut full = Vec::new();
        let subnets = allocated.subnets.iter_mut();
        for addresses in subnets.filter(|a| a.subnet().addr().is_ipv6() == v6) {
            let subnet = addresses.subnet();
            let result = match requested {
                Some(requested) if is_held && subnet.contains(&requested) => Ok(requested),
                Some(requested) => addresses.claim(requested).map(|()| requested),
                None => addresses.take_serial(),
            };
            match result {
                Ok(address) => {
                    let used = self.used.entry(holder.clone()).or_default();
                    let new = (network.to_owned(), address);
                    if let Err(at) = used.binary_search(&new) {
                        used.reserve_exact(1);
                        used.insert(at, new);
                    }
                    return Ok(format!("{address}/{}", subnet.prefix_len()));
                }
                Err(ipam::Error::OutOfRange) => {}
                Err(ipam::Error::NoAddress) => {
                    full.push(format!("{} addresses of {subnet} in use", addresses.used()));
                }
                Err(error) => {
                    let requested = requested.map_or_default(|a| a.to_string());
                    return Err(format!(
                        "{error}: {requested} on network {} ({network})",
                        allocated.name
                    ));
                }
            }
        }
        Err(match requested {
            Some(requested) => in_no_subnet(requested),
            None => format!(
                "no available {} addresses on this network's address pools: {} ({network}): {}",
                if v6 { "IPv6" } else { "IPv4" },
                allocated.name,
                full.join(", ")
            ),
        })
    }
}

fn not_allocated(network: &str) -> String {
    format!("network {network} is not allocated yet")
}

fn in_no_subnet(address: IpAddr) -> String {
    format!("invalid address {address}: It does not belong to any of this network's subnets")
}

pub fn attachment_addresses(attachments: &[pb::NetworkAttachment]) -> BTreeSet<UsedAddress> {
    let addresses = |attachment: &pb::NetworkAttachment| {
        let network = attachment.network.as_ref()?.id.clone();
        let addresses = attachment.addresses.iter().filter_map(|a| parse(a));
        Some(addresses.map(|a| (network.clone(), a)).collect::<Vec<_>>())
    };
    attachments.iter().filter_map(addresses).flatten().collect()
}

/// Returns the addresses that services, tasks and nodes have on a network.
pub fn addresses_on(state: &State, network: &str) -> BTreeSet<IpAddr> {
    let tasks = state.tasks.values().filter(|task| !task.ended());
    let of_nodes = state.nodes.values().flat_map(|node| &node.attachments);
    let attachments = tasks.flat_map(|task| &task.networks).chain(of_nodes);
    let attachments = attachments.filter(|a| a.network.as_ref().is_some_and(|n| n.id == network));
    let attached = attachments.flat_map(|attachment| &attachment.addresses);
    let of_services = state.services.values().flat_map(|s| service_addresses(s));
    let of_services = of_services.filter_map(|(id, address)| (id == network).then_some(address));
    attached
        .filter_map(|a| parse(a))
        .chain(of_services)
        .collect()
}

/// Returns a service's virtual addresses and those that it reserves for its tasks.
pub fn service_addresses(service: &pb::Service) -> BTreeSet<UsedAddress> {
    let reserved = fixed::reserved(service);
    virtual_addresses(service).chain(reserved).collect()
}

pub fn virtual_addresses(service: &pb::Service) -> impl Iterator<Item = UsedAddress> {
    let endpoint = service.endpoint.iter();
    endpoint
        .flat_map(|endpoint| &endpoint.virtual_ips)
        .filter_map(|vip| Some((vip.network_id.clone(), parse(&vip.addr)?)))
}

/// Parses an address with or without prefix length.
pub fn parse(text: &str) -> Option<IpAddr> {
    let net = text.parse::<IpNet>().map(|net| net.addr());
    net.or_else(|_| text.parse()).ok()
}
