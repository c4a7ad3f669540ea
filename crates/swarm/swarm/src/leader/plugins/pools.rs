//! The pools and addresses that this leader's IPAM plugin has leased to one network.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use ipam::Addresses;
use raft_store::State;
use swarm_wire::pb;
use swarm_wire::pb::ipam_config::AddressFamily;
use tokio::time::Instant;

use super::context::{Context, PLUGIN, POOLS, accept_refusal};
use crate::allocator::{ANSWER_LIFETIME, addresses_on, parse_address};
use crate::ext::{NetworkExt, is_v6};
use crate::plugins::{Failure, Pool};
use crate::records::{self, Entries};

/// An address that no object has stored by then goes back to the plugin. The allocator has long stopped using it.
const OFFER_LIFETIME: Duration = ANSWER_LIFETIME.saturating_mul(3);

pub struct Pools {
    context: Arc<Context>,
    network_id: String,
    ipam: pb::Driver,
    pools: Vec<Pool>,
    /// With gateways and auxiliary addresses.
    leased: BTreeSet<IpAddr>,
    /// Addresses that were in use before this leader knew the pools.
    inherited: BTreeSet<IpAddr>,
    /// Leased addresses that are on their way into the store, with their deadlines.
    offers: BTreeMap<IpAddr, Instant>,
}

fn configs(network: &pb::Network) -> &[pb::IpamConfig] {
    network.ipam.as_ref().map_or(&[], |ipam| &ipam.configs)
}

impl Pools {
    pub fn new(context: Arc<Context>, network_id: String, ipam: pb::Driver) -> Self {
        Self {
            context,
            network_id,
            ipam,
            pools: Vec::new(),
            leased: BTreeSet::new(),
            inherited: BTreeSet::new(),
            offers: BTreeMap::new(),
        }
    }

    /// Returns the entries of the network's record.
    pub fn ids(&self) -> Entries {
        let pools = self.pools.iter();
        let ids = pools.map(|pool| (pool.subnet.to_string(), pool.id.clone()));
        ids.chain([(PLUGIN.to_owned(), self.ipam.name.clone())])
            .collect()
    }

    fn record(&self) -> String {
        format!("{POOLS}{}", self.network_id)
    }

    /// Releases the pools of a removed network, also those that only its record knows, and then removes the record.
    pub async fn free(&mut self) -> Result<(), Failure> {
        let name = self.record();
        let recorded = records::read(&self.context.store.view(), &name).cloned();
        for (subnet, id) in recorded.unwrap_or_default() {
            if let Ok(subnet) = subnet.parse()
                && self.pools.iter().all(|pool| pool.subnet != subnet)
            {
                self.pools.push(Pool {
                    id,
                    subnet,
                    gateway: None,
                });
            }
        }
        self.leased.append(&mut self.inherited);
        self.release_all().await?;
        self.context
            .write(|pass| Ok(records::remove(pass, &name)?))
            .await
    }

    pub fn is_complete(&self, network: &pb::Network) -> bool {
        self.pools.len() == configs(network).len()
    }

    /// Leases the pools of a new network, with their gateways and auxiliary addresses.
    pub async fn request(
        &mut self,
        spec: &pb::NetworkSpec,
    ) -> Result<Vec<pb::IpamConfig>, Failure> {
        // An earlier attempt may have left some.
        self.release_all().await?;
        let mut configs = spec.ipam.clone().unwrap_or_default().configs;
        configs.retain(|config| !config.subnet.is_empty());
        for (family, is_enabled) in [
            (AddressFamily::Ipv4, !spec.ipv4_disabled),
            (AddressFamily::Ipv6, spec.ipv6_enabled),
        ] {
            let config = pb::IpamConfig {
                family: family.into(),
                ..Default::default()
            };
            if is_enabled && !configs.iter().any(|given| is_v6(given) == is_v6(&config)) {
                configs.push(config);
            }
        }
        for config in &mut configs {
            let pool = self.request_pool(config).await?;
            self.pools.push(pool.clone());
            if pool.subnet.addr().is_ipv6() != is_v6(config) {
                return Err(self.invalid(format!("pool {} has the wrong family", pool.subnet)));
            }
            for address in config.reserved.values().filter_map(|a| parse_address(a)) {
                self.request_address(&pool, Some(address), false).await?;
                self.leased.insert(address);
            }
            let gateway = match (parse_address(&config.gateway), pool.gateway) {
                (None, Some(gateway)) => gateway,
                (wanted, _) => self.request_address(&pool, wanted, true).await?,
            };
            self.leased.insert(gateway);
            config.subnet = pool.subnet.to_string();
            config.gateway = gateway.to_string();
        }
        Ok(configs)
    }

    /// Tells the plugin about pools and addresses that another leader has leased, and releases the addresses that are no longer in use.
    pub async fn update(&mut self, network: &pb::Network, state: &State) -> Result<(), Failure> {
        let mut in_use = addresses_on(state, &network.id);
        let mut gateways = BTreeSet::new();
        for config in configs(network) {
            gateways.extend(parse_address(&config.gateway));
            in_use.extend(config.reserved.values().filter_map(|a| parse_address(a)));
        }
        in_use.extend(&gateways);
        if !self.is_complete(network) {
            self.inherited.extend(&in_use);
        }
        for config in configs(network).iter().skip(self.pools.len()) {
            let pool = self.repeat_pool(config, state).await?;
            self.pools.push(pool);
        }
        let ids = self.ids();
        if records::read(state, &self.record()) != Some(&ids) {
            self.context
                .write(|pass| Ok(records::write(pass, &self.record(), ids)?))
                .await?;
        }
        // Those that are no longer in use are released below.
        let inherited = std::mem::take(&mut self.inherited);
        self.leased.extend(inherited.difference(&in_use));
        let now = Instant::now();
        self.offers
            .retain(|address, end| now < *end && !in_use.contains(address));
        for address in Vec::from_iter(in_use.difference(&self.leased).copied()) {
            if let Some(pool) = self.pool_of(address) {
                let is_gateway = gateways.contains(&address);
                accept_refusal(self.request_address(pool, Some(address), is_gateway).await)?;
            }
            self.leased.insert(address);
        }
        for address in Vec::from_iter(self.leased.difference(&in_use).copied()) {
            if !self.offers.contains_key(&address) {
                self.release_address(address).await?;
            }
        }
        Ok(())
    }

    /// Requests a stored subnet again. A plugin that still has it may refuse; then its former id holds.
    async fn repeat_pool(&self, config: &pb::IpamConfig, state: &State) -> Result<Pool, Failure> {
        let subnet = config.subnet.parse().map_err(Failure::new)?;
        let record = records::read(state, &self.record());
        let former_id = record.and_then(|ids| ids.get(&config.subnet));
        match (self.request_pool(config).await, former_id) {
            (Ok(pool), _) if pool.subnet != subnet => {
                Err(self.invalid(format!("asked for {subnet}, it gave {}", pool.subnet)))
            }
            (Err(failure), Some(id)) if failure.is_refusal => Ok(Pool {
                id: id.clone(),
                subnet,
                gateway: None,
            }),
            (answer, _) => answer,
        }
    }

    /// Leases an address for the allocator, which has checked that nobody uses the `wanted` one.
    pub async fn lease(&mut self, v6: bool, wanted: Option<IpAddr>) -> Result<IpAddr, Failure> {
        let mut result = wanted
            .filter(|wanted| self.leased.contains(wanted))
            .ok_or_else(|| self.invalid("no pool has this address".into()));
        let mut pools = self.pools.clone();
        pools.retain(|pool| {
            pool.subnet.addr().is_ipv6() == v6 && wanted.is_none_or(|a| pool.subnet.contains(&a))
        });
        for pool in pools {
            if result.is_err() {
                result = self.lease_in(&pool, wanted).await;
            }
        }
        let address = result?;
        self.offers.insert(address, Instant::now() + OFFER_LIFETIME);
        Ok(address)
    }

    /// A plugin that has lost its state gives addresses that are in use. Asking again gets past them.
    async fn lease_in(&mut self, pool: &Pool, wanted: Option<IpAddr>) -> Result<IpAddr, Failure> {
        for _ in 0..=self.leased.len() {
            let address = self.request_address(pool, wanted, false).await?;
            if self.leased.insert(address) {
                return Ok(address);
            }
        }
        Err(self.invalid("it gives addresses that are in use".into()))
    }

    async fn release_all(&mut self) -> Result<(), Failure> {
        let state = self.context.store.view();
        let others = state.networks.values().filter(|other| {
            let plugin = other.ipam_plugin().map(|ipam| &ipam.name);
            other.id != self.network_id && plugin == Some(&self.ipam.name)
        });
        let others = others.flat_map(|other| configs(other));
        let subnets = BTreeSet::from_iter(others.map(|config| &config.subnet));
        // The plugin has given another network's pool a second time.
        self.pools
            .retain(|pool| !subnets.contains(&pool.subnet.to_string()));
        for address in self.leased.clone() {
            self.release_address(address).await?;
        }
        while let Some(pool) = self.pools.last() {
            let call = self.context.plugins.release_pool(&self.ipam.name, &pool.id);
            accept_refusal(self.context.call(call).await)?;
            self.pools.pop();
        }
        Ok(())
    }

    async fn request_pool(&self, config: &pb::IpamConfig) -> Result<Pool, Failure> {
        let plugins = &self.context.plugins;
        let call = plugins.request_pool(&self.ipam, config, is_v6(config));
        self.context.call(call).await
    }

    async fn request_address(
        &self,
        pool: &Pool,
        wanted: Option<IpAddr>,
        is_gateway: bool,
    ) -> Result<IpAddr, Failure> {
        let plugins = &self.context.plugins;
        let call = plugins.request_address(&self.ipam, &pool.id, wanted, is_gateway);
        let address = self.context.call(call).await?;
        if Addresses::new(pool.subnet, None).claim(address).is_err() {
            return Err(self.invalid(format!(
                "{address} is no host address of its pool {}",
                pool.subnet
            )));
        }
        Ok(address)
    }

    async fn release_address(&mut self, address: IpAddr) -> Result<(), Failure> {
        if let Some(pool) = self.pool_of(address) {
            let plugins = &self.context.plugins;
            let call = plugins.release_address(&self.ipam.name, &pool.id, address);
            accept_refusal(self.context.call(call).await)?;
        }
        self.leased.remove(&address);
        Ok(())
    }

    fn pool_of(&self, address: IpAddr) -> Option<&Pool> {
        let mut pools = self.pools.iter();
        pools.find(|pool| pool.subnet.contains(&address))
    }

    fn invalid(&self, why: String) -> Failure {
        Failure::new(format!("IPAM plugin {}: {why}", self.ipam.name))
    }
}
