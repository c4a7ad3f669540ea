//! Chooses addresses for containers.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use cnm::{SharedNetwork, Subnet};
use engine_types::network::IPAMConfig;
use engine_types::{Error, Result};
use ipam::Addresses;
use ipnet::IpNet;
use kv::{Entry, Expected};
use peers::LocalEndpoints;

use crate::errors;
use crate::reservations::{Reservations, is_abandoned, key, used_places};

/// Attempts to guess a free address before all that are taken are read.
const GUESSES: usize = 4;
/// How often other containers may be faster with all addresses that were free.
const RACES: usize = 64;

impl Reservations {
    /// Reserves an address of each family that the network has. `wanted`: the addresses that the user chose.
    ///
    /// No endpoint of this host has the address, even if the store says that it is free: it may have lost it to another host.
    pub async fn reserve(
        &self,
        network: &SharedNetwork,
        container: &str,
        wanted: &[IpAddr],
        local: &LocalEndpoints,
    ) -> Result<Vec<IpNet>> {
        let used = used_places(local).into_iter();
        let used = used.filter(|(_, (of, _))| *of == network.id);
        let used: BTreeSet<IpAddr> = used.map(|(_, (_, address))| address).collect();
        let mut reserved = Vec::new();
        for v6 in [false, true] {
            let subnets = network.subnets.iter().zip(&network.ipam);
            let subnets: Vec<_> = subnets
                .filter(|(s, _)| s.subnet.addr().is_ipv6() == v6)
                .collect();
            if subnets.is_empty() {
                continue;
            }
            let chosen = wanted.iter().find(|address| address.is_ipv6() == v6);
            let address = match chosen {
                Some(address) => {
                    self.reserve_chosen(network, container, &subnets, *address)
                        .await
                }
                None => self.reserve_any(network, container, &subnets, &used).await,
            };
            match address {
                Ok(address) => reserved.push(address),
                Err(error) => {
                    self.forget(&network.id, container);
                    return Err(error);
                }
            }
        }
        Ok(reserved)
    }

    async fn reserve_chosen(
        &self,
        network: &SharedNetwork,
        container: &str,
        subnets: &[(&Subnet, &IPAMConfig)],
        address: IpAddr,
    ) -> Result<IpNet> {
        let subnet = subnets.iter().find(|(s, _)| s.subnet.contains(&address));
        let (subnet, _) = subnet.ok_or_else(|| {
            Error::invalid(format!(
                "invalid address {address}: It does not belong to any of this network's subnets"
            ))
        })?;
        let in_use = || Error::forbidden("Address already in use");
        if subnet.gateway == Some(address) {
            return Err(in_use());
        }
        if !self
            .put(&network.id, address, container, Expected::Absent)
            .await?
        {
            let key = key(&network.id, address);
            let taken = self
                .hosts
                .store
                .get(&key)
                .await
                .map_err(errors::from_store)?;
            let present = self.hosts.ids().await?;
            let abandoned = taken.filter(|entry| is_abandoned(entry, &present));
            let version = abandoned.ok_or_else(in_use)?.version;
            if !self
                .put(&network.id, address, container, Expected::Version(version))
                .await?
            {
                return Err(in_use());
            }
        }
        with_prefix(address, subnet)
    }

    async fn reserve_any(
        &self,
        network: &SharedNetwork,
        container: &str,
        subnets: &[(&Subnet, &IPAMConfig)],
        used: &BTreeSet<IpAddr>,
    ) -> Result<IpNet> {
        for (subnet, config) in subnets {
            let reserved = self.reserve_in(network, container, subnet, config, used);
            if let Some(address) = reserved.await? {
                return with_prefix(address, subnet);
            }
        }
        Err(Error::system(format!(
            "no available IPv{} addresses on this network's address pools: {} ({})",
            if subnets.iter().any(|(s, _)| s.subnet.addr().is_ipv6()) {
                6
            } else {
                4
            },
            network.name,
            network.id
        )))
    }

    /// Takes an address at random, so that hosts that start containers at the same time rarely try the same one. Returns
    /// `None` if the subnet is full.
    async fn reserve_in(
        &self,
        network: &SharedNetwork,
        container: &str,
        subnet: &Subnet,
        config: &IPAMConfig,
        used: &BTreeSet<IpAddr>,
    ) -> Result<Option<IpAddr>> {
        let put = |address| self.put(&network.id, address, container, Expected::Absent);
        let mut untried = free_addresses(subnet, config, used);
        for _ in 0..GUESSES {
            let guess = random_address(subnet.subnet, config);
            if untried.claim(guess).is_ok() && put(guess).await? {
                return Ok(Some(guess));
            }
        }
        // While this container loses the addresses that were free, others may become free.
        for _ in 0..RACES {
            let taken = self.taken(&network.id).await?;
            let mut free = free_addresses(subnet, config, used);
            for (address, _) in &taken {
                let _ = free.claim(*address);
            }
            let mut next = || {
                let guess = random_address(subnet.subnet, config);
                free.claim(guess)
                    .map(|()| guess)
                    .or_else(|_| free.take())
                    .ok()
            };
            let mut was_full = true;
            while let Some(address) = next() {
                if put(address).await? {
                    return Ok(Some(address));
                }
                was_full = false;
            }
            if was_full {
                return self
                    .take_over(network, container, subnet, used, taken)
                    .await;
            }
        }
        Err(Error::unavailable(format!(
            "network {}: its free addresses are taken faster than this host can reserve one",
            network.name
        )))
    }

    /// Takes an address from a host that is gone.
    async fn take_over(
        &self,
        network: &SharedNetwork,
        container: &str,
        subnet: &Subnet,
        used: &BTreeSet<IpAddr>,
        taken: Vec<(IpAddr, Entry)>,
    ) -> Result<Option<IpAddr>> {
        // After the reservations, or a host that has just come would seem to be gone.
        let present = self.hosts.ids().await?;
        for (address, entry) in taken {
            if subnet.subnet.contains(&address)
                && !used.contains(&address)
                && is_abandoned(&entry, &present)
                && self
                    .put(
                        &network.id,
                        address,
                        container,
                        Expected::Version(entry.version),
                    )
                    .await?
            {
                return Ok(Some(address));
            }
        }
        Ok(None)
    }
}

/// The addresses of a subnet that containers may get, as far as the network's settings and this host's endpoints say.
fn free_addresses(subnet: &Subnet, config: &IPAMConfig, used: &BTreeSet<IpAddr>) -> Addresses {
    let mut addresses = Addresses::new(subnet.subnet, config.ip_range.get());
    for address in subnet.gateway.iter().chain(used) {
        let _ = addresses.claim(*address);
    }
    let reserved = config.auxiliary_addresses.iter().flat_map(BTreeMap::values);
    for address in reserved.filter_map(|ip| ip.get()) {
        let _ = addresses.claim(address);
    }
    addresses
}

fn with_prefix(address: IpAddr, subnet: &Subnet) -> Result<IpNet> {
    IpNet::new(address, subnet.subnet.prefix_len()).map_err(Error::system)
}

/// Draws an address of the range for containers. IPv6 addresses differ in the last two bytes, which are also in their MAC
/// addresses.
fn random_address(subnet: IpNet, config: &IPAMConfig) -> IpAddr {
    let range = config.ip_range.get().unwrap_or(subnet);
    match range {
        IpNet::V4(range) => {
            let host = rand::random::<u32>() & u32::from(range.hostmask());
            IpAddr::V4((u32::from(range.network()) | host).into())
        }
        IpNet::V6(range) => {
            let host = u128::from(rand::random::<u16>()) & u128::from(range.hostmask());
            IpAddr::V6((u128::from(range.network()) | host).into())
        }
    }
}
