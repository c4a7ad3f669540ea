//! Claims subnets of local networks: those that the user chose, or free ones of the default pools.

use std::collections::BTreeMap;

use engine_types::network::IPAMConfig;
use engine_types::{Error, Result};
use ipnet::IpNet;

use super::State;
use super::networks::{NetworkEntry, address_space};
use crate::model::{Network, Pool};

impl State {
    /// Gives the network a subnet for each of its families. Free ones do not overlap any subnet in `avoid`.
    pub fn take_pools(&mut self, network: &mut Network, avoid: &[IpNet]) -> Result<()> {
        let mut configs = network.ipam.config.clone();
        let written = configs
            .iter()
            .flatten()
            .filter_map(|config| config.subnet.get());
        let mut avoid = avoid.to_vec();
        avoid.extend(written.filter(|subnet| !subnet.addr().is_unspecified()));
        let families = [(false, network.enable_ipv4), (true, network.enable_ipv6)];
        for (v6, _) in families.into_iter().filter(|(_, enabled)| *enabled) {
            let parsed = configs
                .iter_mut()
                .flatten()
                .filter_map(|config| Some((config.subnet.get()?, config)));
            let mut found = false;
            for (subnet, config) in parsed.filter(|(s, _)| s.addr().is_ipv6() == v6) {
                found = true;
                let mut pool = chosen_pool(config, subnet);
                // `0.0.0.0/26` only gives a size, unless it comes with addresses or is larger than any private range.
                let has_addresses =
                    pool.range.is_some() || pool.gateway.is_some() || !pool.aux.is_empty();
                if subnet.addr().is_unspecified()
                    && !has_addresses
                    && !(1..8).contains(&subnet.prefix_len())
                {
                    pool.subnet = self
                        .pools
                        .take_sized(v6, subnet.prefix_len(), &avoid)
                        .map_err(Error::invalid)?;
                    config.subnet = pool.subnet.into();
                } else if network.pool_of(&subnet.addr()).is_some() {
                    return Err(Error::forbidden(ipam::Error::Overlap));
                } else {
                    self.claim_pool(network, &pool)?;
                }
                network.pools.push(pool);
            }
            if !found {
                let subnet = self
                    .pools
                    .take_default(v6, &avoid)
                    .map_err(Error::invalid)?;
                network.pools.push(Pool {
                    subnet,
                    range: None,
                    gateway: None,
                    aux: BTreeMap::new(),
                    vni: None,
                    id: None,
                });
            }
        }
        network.ipam.config = configs;
        Ok(())
    }

    /// Claims the subnets that an IPAM plugin gave a network of a built-in driver.
    pub fn claim_given_pools(&mut self, network: &Network) -> Result<()> {
        for (i, pool) in self.claimed_pools(network).iter().enumerate() {
            if let Err(error) = self.pools.claim(pool.subnet) {
                let claimed = network.pools.iter().take(i);
                claimed.for_each(|pool| self.pools.release(&pool.subnet));
                return Err(Error::forbidden(error));
            }
        }
        Ok(())
    }

    pub fn claim_pool(&mut self, network: &Network, pool: &Pool) -> Result<()> {
        let claimed = if self.can_share_subnets(network) {
            self.pools.claim_shared(pool.subnet, pool.range)
        } else {
            self.pools.claim(pool.subnet)
        };
        claimed.map_err(Error::forbidden)
    }

    pub fn release_pools(&mut self, network: &Network) {
        for pool in self.claimed_pools(network) {
            if self.can_share_subnets(network) {
                self.pools.release_shared(&pool.subnet, pool.range)
            } else {
                self.pools.release(&pool.subnet)
            }
        }
    }

    fn can_share_subnets(&self, network: &Network) -> bool {
        self.has_parent_link(network) && !network.has_ipam_plugin()
    }

    /// Returns the other networks that share a subnet with this one, and therefore its addresses.
    pub fn sharing_subnet(&self, network: &Network) -> Vec<&NetworkEntry> {
        if !self.can_share_subnets(network) {
            return Vec::new();
        }
        let is_own = |pool: &Pool| network.pools.iter().any(|own| own.subnet == pool.subnet);
        let shares = |other: &Network| {
            other.id != network.id
                && other.pools.iter().any(is_own)
                && self.can_share_subnets(other)
        };
        self.networks
            .values()
            .filter(|entry| shares(&entry.network))
            .collect()
    }

    /// Whether containers are directly on a link of the host, as with macvlan and ipvlan. The host has no route for them.
    pub fn has_parent_link(&self, network: &Network) -> bool {
        self.driver(network)
            .is_ok_and(|driver| driver.parent(network).is_some())
    }

    /// The network's pools that are checked for overlaps on this host. Subnets of a control plane, and of plugins that
    /// drive the network as well, are not checked.
    pub fn claimed_pools<'a>(&self, network: &'a Network) -> &'a [Pool] {
        let unchecked = self.is_managed(network)
            || (network.has_ipam_plugin() && self.has_driver_plugin(network));
        if unchecked { &[] } else { &network.pools }
    }
}

fn chosen_pool(config: &IPAMConfig, subnet: IpNet) -> Pool {
    let aux = config.auxiliary_addresses.iter().flatten();
    Pool {
        subnet,
        range: config.ip_range.get(),
        gateway: config.gateway.get(),
        aux: aux
            .filter_map(|(name, ip)| Some((name.clone(), ip.get()?)))
            .collect(),
        vni: None,
        id: None,
    }
}

/// Gives each pool without a gateway its first free address. `skip` says for IPv4 and IPv6 whether none is needed.
pub(crate) fn choose_gateways(network: &mut Network, skip: (bool, bool)) -> Result<()> {
    let spaces = Vec::from_iter(network.pools.iter().map(address_space));
    for (pool, mut space) in network.pools.iter_mut().zip(spaces) {
        let skip = match pool.subnet {
            IpNet::V4(_) => skip.0,
            IpNet::V6(_) => skip.1,
        };
        if pool.gateway.is_none() && !skip {
            pool.gateway = Some(space.take().map_err(Error::system)?);
        }
    }
    Ok(())
}
