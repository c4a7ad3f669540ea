//! Allocates endpoints' addresses from the networks' pools.

use std::net::IpAddr;

use engine_types::{Error, Result};
use ipam::Addresses;
use ipnet::IpNet;

use super::State;
use crate::model::{Endpoint, Network, Sandbox};

/// Addresses of an endpoint, one for each family that its network has.
pub(crate) struct Allocated {
    pub ipv4: Option<IpNet>,
    pub ipv6: Option<IpNet>,
}

impl State {
    /// Takes the `wanted` addresses, or else the lowest free ones. For managed networks nothing but `wanted` is taken, because
    /// only the control plane knows which addresses are free. On failure nothing is taken.
    pub fn allocate(&mut self, network: &str, wanted: &[IpAddr]) -> Result<Allocated> {
        let want = |v6: bool| wanted.iter().find(|a| a.is_ipv6() == v6).copied();
        let ipv4 = self.allocate_one(network, false, want(false))?;
        let ipv6 = match self.allocate_one(network, true, want(true)) {
            Ok(ipv6) => ipv6,
            Err(error) => {
                self.release(network, ipv4);
                return Err(error);
            }
        };
        Ok(Allocated { ipv4, ipv6 })
    }

    /// Like [`Self::allocate`], but takes one of `spared` only if it is wanted, or if no other address is free.
    pub fn allocate_sparing(
        &mut self,
        network: &str,
        wanted: &[IpAddr],
        spared: &[IpAddr],
    ) -> Result<Allocated> {
        let allocated = self.allocate_without(network, wanted, spared);
        allocated.or_else(|_| self.allocate(network, wanted))
    }

    /// Takes the address with the number `seat` in the network's range, or else any that no other host is known to use.
    pub fn allocate_seat(&mut self, network: &Network, seat: u16) -> Result<Allocated> {
        let remote = self.remote.get(&network.id).into_iter();
        let names = remote.flat_map(|endpoints| endpoints.names().values());
        let elsewhere = Vec::from_iter(names.flat_map(|name| name.addresses()));
        let mut wanted = Vec::new();
        for pool in &network.pools {
            let mut space = super::networks::address_space(pool);
            wanted.extend(std::iter::from_fn(|| space.take().ok()).nth(seat.into()));
        }
        wanted.retain(|own| !elsewhere.contains(own) && !self.is_address_used(network, *own));
        self.allocate_without(&network.id, &wanted, &elsewhere)
    }

    fn allocate_without(
        &mut self,
        network: &str,
        wanted: &[IpAddr],
        avoided: &[IpAddr],
    ) -> Result<Allocated> {
        let mut held = Vec::new();
        for address in avoided.iter().filter(|address| !wanted.contains(address)) {
            let space = self.address_space(network, IpNet::from(*address));
            if space.is_some_and(|space| space.claim(*address).is_ok()) {
                held.push(IpNet::from(*address));
            }
        }
        let allocated = self.allocate(network, wanted);
        self.release(network, held);
        allocated
    }

    fn allocate_one(&mut self, id: &str, v6: bool, want: Option<IpAddr>) -> Result<Option<IpNet>> {
        let unknown = || Error::not_found(format!("network {id} not found"));
        let managed = self.network(id).is_ok_and(|n| self.is_managed(n));
        let others = self.network(id).map_or_default(|n| self.sharing_subnet(n));
        let others: Vec<_> = others
            .into_iter()
            .flat_map(|entry| &entry.addresses)
            .cloned()
            .collect();
        let (network, spaces) = self.networks.addresses_mut(id).ok_or_else(unknown)?;
        let mut spaces = spaces
            .iter_mut()
            .filter(|space| space.subnet().addr().is_ipv6() == v6)
            .peekable();
        if spaces.peek().is_none() || (want.is_none() && managed) {
            return Ok(None);
        }
        let (address, subnet) = match want {
            Some(ip) => {
                let outside = || {
                    Error::invalid(format!(
                        "invalid address {ip}: It does not belong to any of this network's subnets"
                    ))
                };
                let space = spaces.find(|space| space.subnet().contains(&ip));
                let space = space.ok_or_else(outside)?;
                if others.iter().any(|other| other.is_used(ip)) {
                    return Err(Error::forbidden(ipam::Error::InUse));
                }
                space.claim(ip).map_err(|error| match error {
                    ipam::Error::InUse => Error::forbidden(error),
                    _ => Error::invalid(error),
                })?;
                (ip, space.subnet())
            }
            None => {
                let exhausted = || {
                    let family = if v6 { "IPv6" } else { "IPv4" };
                    Error::system(format!(
                        "no available {family} addresses on this network's address pools: {} ({})",
                        network.name, network.id
                    ))
                };
                let taken = spaces
                    .find_map(|space| Some((space.take_beside(&others).ok()?, space.subnet())));
                taken.ok_or_else(exhausted)?
            }
        };
        Ok(IpNet::new(address, subnet.prefix_len()).ok())
    }

    pub fn release(&mut self, network: &str, addresses: impl IntoIterator<Item = IpNet>) {
        for address in addresses {
            if let Some(space) = self.address_space(network, address) {
                space.release(address.addr());
            }
        }
    }

    /// Whether an address is taken on the network, or on another one that shares its subnet.
    pub fn is_address_used(&self, network: &Network, address: IpAddr) -> bool {
        let mut entries = self.sharing_subnet(network);
        entries.extend(self.networks.get(&network.id));
        let mut spaces = entries.into_iter().flat_map(|entry| &entry.addresses);
        spaces.any(|space| space.is_used(address))
    }

    /// Takes the addresses of a stored endpoint again.
    pub fn claim_stored(&mut self, endpoint: &Endpoint) {
        for address in endpoint.addresses() {
            if let Some(space) = self.address_space(&endpoint.network, address)
                && let Err(error) = space.claim(address.addr())
            {
                tracing::warn!(endpoint = %endpoint.id, %address, %error, "cannot reserve the address of a stored endpoint");
            }
        }
    }

    /// Releases the addresses and host ports that `from` has and `to` has not.
    pub fn release_difference(&mut self, from: Option<&Sandbox>, to: Option<&Sandbox>) {
        let kept = |id: &str| to.is_some_and(|s| s.endpoints.iter().any(|e| e.id == id));
        let gone = from.into_iter().flat_map(|sandbox| &sandbox.endpoints);
        for endpoint in gone.filter(|e| !kept(&e.id)) {
            self.release(&endpoint.network, endpoint.addresses());
        }
        let before = from.map_or_default(|s| &s.mappings[..]);
        let after = to.map_or_default(|s| &s.mappings[..]);
        for mapping in before.iter().filter(|m| !after.contains(m)) {
            self.ports.release(mapping);
        }
    }

    fn address_space(&mut self, network: &str, address: IpNet) -> Option<&mut Addresses> {
        let mut spaces = self.networks.addresses_mut(network)?.1.iter_mut();
        spaces.find(|space| space.subnet().contains(&address.addr()))
    }
}
