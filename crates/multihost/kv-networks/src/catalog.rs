//! The list of all networks: one key, so that subnets and VNIs can be chosen and written in one step.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use cnm::{SharedNetwork, Subnet};
use disk::json;
use engine_types::network::{CreateOptions, IPAMConfig};
use engine_types::{Error, Result, Time};
use ipam::{Addresses, DefaultPool, Pools};
use ipnet::IpNet;
use kv::{Expected, Store};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::errors;

pub const DIRECTORY: &str = "networks";
const KEY: &str = "networks/all";

/// As in swarms, so that an identifier never is one of a VLAN.
const VNIS: std::ops::Range<u32> = 4096..1 << 24;

const ENCRYPTED: &str = "encrypted";
const VXLAN_IDS: &str = "com.docker.network.driver.overlay.vxlanid_list";

/// All networks by id.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Catalog(pub BTreeMap<String, SharedNetwork>);

/// A network in the list. Each has its own format number: the list has no room for one.
#[derive(Serialize, Deserialize)]
#[serde(transparent)]
struct Stored(SharedNetwork);

impl json::Record for Stored {
    const FORMAT: u32 = 1;
}

/// Splits the list into the JSON of each network.
fn split(list: &[u8]) -> serde_json::Result<BTreeMap<String, Vec<u8>>> {
    let networks: BTreeMap<String, Value> = serde_json::from_slice(list)?;
    let networks = networks.into_iter();
    Ok(networks
        .map(|(id, json)| (id, json.to_string().into_bytes()))
        .collect())
}

impl Catalog {
    pub fn parse(value: &[u8]) -> Result<Self> {
        let decode = |(id, json): (String, Vec<u8>)| Ok((id, json::decode::<Stored>(&json)?.0));
        let networks = split(value).and_then(|list| list.into_iter().map(decode).collect());
        networks.map(Self).map_err(|e| errors::unreadable(KEY, &e))
    }

    /// Encodes the list that replaces the `stored` one, with the fields that newer hosts have added.
    fn encode(&self, stored: &[u8]) -> serde_json::Result<Vec<u8>> {
        let stored = split(stored)?;
        let mut list = BTreeMap::<_, Value>::new();
        for (id, network) in &self.0 {
            let former = stored.get(id).map(Vec::as_slice);
            let json = json::encode(&Stored(network.clone()), former)?;
            list.insert(id, serde_json::from_slice(&json)?);
        }
        serde_json::to_vec(&list)
    }

    /// Returns the list with its version, 0 if there is none.
    pub async fn read(store: &dyn Store) -> Result<(u64, Self)> {
        match store.get(KEY).await.map_err(errors::from_store)? {
            Some(entry) => Ok((entry.version, Self::parse(&entry.value)?)),
            None => Ok((0, Self::default())),
        }
    }

    /// Changes the list, again if another host was faster.
    pub async fn update(
        store: &dyn Store,
        change: impl Fn(&mut Self) -> Result<()>,
    ) -> Result<(u64, Self)> {
        loop {
            let (expected, stored) = match store.get(KEY).await.map_err(errors::from_store)? {
                Some(entry) => (Expected::Version(entry.version), entry.value),
                None => (Expected::Absent, b"{}".to_vec()),
            };
            let mut catalog = Self::parse(&stored)?;
            change(&mut catalog)?;
            let value = catalog.encode(&stored).map_err(Error::system)?;
            match store.put(KEY, &value, expected, None).await {
                Ok(version) => return Ok((version, catalog)),
                Err(kv::Error::Conflict) => {}
                Err(error) => return Err(errors::from_store(error)),
            }
        }
    }

    /// Finds a network by id or name.
    pub fn find(&self, term: &str) -> Result<&SharedNetwork> {
        let by_name = || self.0.values().find(|network| network.name == term);
        let found = self.0.get(term).or_else(by_name);
        found.ok_or_else(|| Error::not_found(format!("network {term} not found")))
    }

    /// Adds a network with free subnets and VNIs.
    pub fn add(&mut self, id: &str, name: &str, options: &CreateOptions) -> Result<()> {
        if self.0.values().any(|network| network.name == name) {
            return Err(Error::conflict(format!(
                "network with name {name} already exists"
            )));
        }
        let driver_options = options.options.clone().unwrap_or_default();
        if driver_options.contains_key(ENCRYPTED) {
            return Err(Error::invalid(format!(
                "network {name} cannot be encrypted: hosts have common keys only in a swarm or a mesh"
            )));
        }
        let enable_ipv6 = options.enable_ipv6.unwrap_or(false);
        let (subnets, ipam) = self.choose_subnets(options, enable_ipv6)?;
        let network = SharedNetwork {
            id: id.to_owned(),
            name: name.to_owned(),
            driver: options.driver.clone(),
            created: Time::now().0,
            internal: options.internal,
            attachable: options.attachable,
            enable_ipv6,
            labels: options.labels.clone().unwrap_or_default(),
            options: driver_options,
            subnets: self.choose_vnis(subnets, options)?,
            ipam,
            vxlan_port: 4789,
            ..SharedNetwork::default()
        };
        self.0.insert(id.to_owned(), network);
        Ok(())
    }

    /// Returns each subnet with its gateway, and the settings that restrict the choice of addresses.
    fn choose_subnets(
        &self,
        options: &CreateOptions,
        ipv6: bool,
    ) -> Result<(Vec<Subnet>, Vec<IPAMConfig>)> {
        let mut pools = Pools::new(vec![
            DefaultPool::swarm(),
            // All hosts have to derive the same one.
            DefaultPool::unique_local("pontoon"),
        ]);
        for subnet in self.0.values().flat_map(|network| &network.subnets) {
            // Only a list that somebody else has written could overlap.
            let _ = pools.claim(subnet.subnet);
        }
        let given = options.ipam.as_ref().and_then(|ipam| ipam.config.clone());
        let mut configs = given.unwrap_or_default();
        let wanted = [(false, options.enable_ipv4 != Some(false)), (true, ipv6)];
        for (v6, _) in wanted.into_iter().filter(|(_, is_wanted)| *is_wanted) {
            if !configs
                .iter()
                .any(|c| c.subnet.contains(':') == v6 && !c.subnet.is_empty())
            {
                let subnet = pools.take_default(v6, &[]).map_err(Error::system)?;
                pools.release(&subnet);
                configs.push(IPAMConfig {
                    subnet: subnet.to_string(),
                    ..IPAMConfig::default()
                });
            }
        }
        configs.retain(|config| !config.subnet.is_empty());
        let mut subnets = Vec::new();
        for config in &configs {
            let subnet: IpNet = config.subnet.parse().map_err(Error::invalid)?;
            let subnet = subnet.trunc();
            pools.claim(subnet).map_err(Error::forbidden)?;
            let mut addresses = free_addresses(subnet, config);
            let gateway = match config.gateway.parse() {
                Ok(gateway) => addresses.claim(gateway).map(|()| gateway),
                Err(_) => addresses.take(),
            };
            subnets.push(Subnet {
                subnet,
                gateway: Some(gateway.map_err(Error::invalid)?),
                vni: 0,
            });
        }
        Ok((subnets, configs))
    }

    /// Gives each subnet a VNI. With IPv6 there is only one, so that all subnets are on one link.
    fn choose_vnis(
        &self,
        mut subnets: Vec<Subnet>,
        options: &CreateOptions,
    ) -> Result<Vec<Subnet>> {
        let used = self.0.values().flat_map(|network| &network.subnets);
        let mut used: BTreeSet<u32> = used.map(|subnet| subnet.vni).collect();
        let chosen = options
            .options
            .as_ref()
            .and_then(|options| options.get(VXLAN_IDS));
        let mut chosen = chosen.into_iter().flat_map(|list| list.split(','));
        let has_v6 = subnets.iter().any(|subnet| subnet.subnet.addr().is_ipv6());
        let links = if has_v6 { 1 } else { subnets.len() };
        for subnet in subnets.iter_mut().take(links) {
            let pool = subnet.subnet;
            subnet.vni = match chosen.next().map(|vni| (vni, vni.trim().parse())) {
                Some((_, Ok(vni))) if used.contains(&vni) => {
                    return Err(Error::forbidden(format!(
                        "could not assign vxlan id {vni} to pool {pool}: it is in use"
                    )));
                }
                Some((_, Ok(vni))) if vni > 0 && vni < VNIS.end => vni,
                Some((text, _)) => {
                    return Err(Error::invalid(format!(
                        "invalid vxlan id value {text:?} passed"
                    )));
                }
                None => {
                    // Others may still be removing the network that had the lowest free one.
                    let last = used.last().map_or(VNIS.start, |last| last + 1);
                    let free = (last..VNIS.end).chain(VNIS).find(|vni| !used.contains(vni));
                    let none = || format!("could not obtain vxlan id for pool {pool}");
                    free.ok_or_else(|| Error::system(none()))?
                }
            };
            used.insert(subnet.vni);
        }
        Ok(subnets)
    }
}

/// The addresses of a subnet that containers may get, as far as the network's settings say.
pub fn free_addresses(subnet: IpNet, config: &IPAMConfig) -> Addresses {
    let mut addresses = Addresses::new(subnet, config.ip_range.parse().ok());
    let reserved = config.auxiliary_addresses.iter().flat_map(BTreeMap::values);
    for address in reserved.filter_map(|text| text.parse::<IpAddr>().ok()) {
        let _ = addresses.claim(address);
    }
    addresses
}
