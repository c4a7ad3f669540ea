//! Allocates subnets and VNIs for networks.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ipam::{Addresses, DefaultPool, Pools};
use ipnet::IpNet;
use raft_store::Kind;
use swarm_wire::pb;
use swarm_wire::pb::ipam_config::AddressFamily;

use crate::ext::{NetworkExt, VXLAN_IDS, is_v6};

/// Windows nodes cannot use smaller numbers, which are VLAN ids in 802.1Q (libnetwork ovmanager).
const FIRST_VNI: u32 = 4096;
const LAST_VNI: u32 = (1 << 24) - 1;

/// The object that uses an address: a service, a task or a node.
pub type Holder = (Kind, String);

/// Network and address.
pub type UsedAddress = (String, IpAddr);

pub struct Networks {
    pools: Pools,
    pub(super) allocated: BTreeMap<String, Allocated>,
    vnis: BTreeSet<u32>,
    last_vni: u32,
    pub(super) used: BTreeMap<Holder, BTreeSet<UsedAddress>>,
    /// Addresses with several holders, and how many there are beside the first.
    pub(super) shared: BTreeMap<UsedAddress, usize>,
    /// Whether objects that are waiting may get what they need now.
    pub(super) released: bool,
}

/// An allocated network.
pub(super) struct Allocated {
    pub(super) name: String,
    pub(super) subnets: Vec<Addresses>,
    vnis: Vec<u32>,
    node_local: bool,
}

impl Default for Networks {
    fn default() -> Self {
        Self {
            pools: Pools::new(vec![DefaultPool::swarm()]),
            allocated: BTreeMap::new(),
            vnis: BTreeSet::new(),
            last_vni: FIRST_VNI - 1,
            used: BTreeMap::new(),
            shared: BTreeMap::new(),
            released: false,
        }
    }
}

impl Networks {
    /// Sets the cluster's address pools, if there are no networks yet. The IPv6 pool follows from the cluster's id.
    pub fn set_pools(&mut self, cluster: &pb::Cluster) {
        if !self.allocated.is_empty() {
            return;
        }
        let mut pools = match cluster.default_address_pool.is_empty() {
            true => vec![DefaultPool::swarm()],
            false => default_pools(cluster),
        };
        pools.push(DefaultPool::unique_local(&cluster.id));
        self.pools = Pools::new(pools);
    }

    pub fn is_node_local(&self, id: &str) -> bool {
        let network = self.allocated.get(id);
        network.is_some_and(|network| network.node_local)
    }

    /// Returns the nodes that have an address in the network.
    pub fn nodes_on(&self, id: &str) -> BTreeSet<String> {
        let on_it = |used: &BTreeSet<UsedAddress>| used.iter().any(|(network, _)| network == id);
        self.used
            .iter()
            .filter(|((kind, _), used)| *kind == Kind::Node && on_it(used))
            .map(|((_, node), _)| node.clone())
            .collect()
    }

    /// Allocates what the network does not have yet: a subnet and a gateway for each IPAM config, and VNIs. Reserves what it has.
    /// On failure nothing stays in use.
    pub fn allocate(&mut self, network: &pb::Network) -> Result<pb::Network, String> {
        let mut network = network.clone();
        if self.allocated.contains_key(&network.id) {
            return Ok(network);
        }
        let mut allocated = Allocated {
            name: network.name().to_owned(),
            subnets: Vec::new(),
            vnis: Vec::new(),
            node_local: network.is_node_local(),
        };
        let driver = network.driver().to_owned();
        if allocated.node_local {
            // Keep the user's settings, because each node applies them. (Docker's managers drop them.)
            let spec = network.spec.clone().unwrap_or_default();
            network.driver_state = Some(pb::Driver {
                name: driver,
                options: spec.driver_config.unwrap_or_default().options,
            });
            // Docker's agents expect this field to be set.
            network.ipam = Some(pb::IpamOptions {
                driver: Some(pb::Driver::default()),
                configs: spec.ipam.unwrap_or_default().configs,
            });
        } else if let Err(reason) = self
            .allocate_subnets(&mut network, &mut allocated)
            .and_then(|()| self.allocate_vnis(&mut network, &mut allocated, driver))
        {
            self.release(&allocated);
            return Err(reason);
        }
        self.allocated.insert(network.id.clone(), allocated);
        // Services and tasks may be waiting for this network.
        self.released = true;
        Ok(network)
    }

    fn allocate_subnets(
        &mut self,
        network: &mut pb::Network,
        allocated: &mut Allocated,
    ) -> Result<(), String> {
        let spec = network.spec.as_ref().and_then(|spec| spec.ipam.as_ref());
        let mut ipam = network.ipam.clone().unwrap_or_else(|| pb::IpamOptions {
            driver: Some(
                spec.and_then(|ipam| ipam.driver.clone())
                    .unwrap_or(pb::Driver {
                        name: "default".into(),
                        ..Default::default()
                    }),
            ),
            configs: spec.map(|ipam| ipam.configs.clone()).unwrap_or_default(),
        });
        if !network.is_allocated() {
            let spec = network.spec.as_ref();
            let ipv4 = spec.is_none_or(|spec| !spec.ipv4_disabled);
            let ipv6 = spec.is_some_and(|spec| spec.ipv6_enabled);
            add_missing_families(&mut ipam.configs, ipv4, ipv6);
        }
        for config in &mut ipam.configs {
            let subnet = self
                .allocate_subnet(config)
                .map_err(|error| error.to_string())?;
            let range = config.range.parse().ok();
            allocated.subnets.push(Addresses::new(subnet, range));
            let Some(addresses) = allocated.subnets.last_mut() else {
                continue;
            };
            config.subnet = subnet.to_string();
            let gateway = match config.gateway.parse() {
                Ok(gateway) => addresses.claim(gateway).map(|()| gateway),
                Err(_) => addresses.take_serial(),
            };
            config.gateway = gateway
                .map_err(|error| format!("gateway of {subnet}: {error}"))?
                .to_string();
            for reserved in config
                .reserved
                .values()
                .filter_map(|address| address.parse().ok())
            {
                let claimed = addresses.claim(reserved);
                claimed.map_err(|error| format!("auxiliary address {reserved}: {error}"))?;
            }
        }
        network.ipam = Some(ipam);
        Ok(())
    }

    fn allocate_subnet(&mut self, config: &pb::IpamConfig) -> Result<IpNet, ipam::Error> {
        match config.subnet.parse::<IpNet>() {
            Ok(subnet) => self.pools.claim(subnet.trunc()).map(|()| subnet.trunc()),
            Err(_) => self.pools.take_default(is_v6(config), &[]),
        }
    }

    /// Allocates a VNI for each subnet, in order, as Docker's nodes expect. A network with IPv6 gets a single VNI, so that all its
    /// subnets are on one link. The user may choose the VNIs.
    fn allocate_vnis(
        &mut self,
        network: &mut pb::Network,
        allocated: &mut Allocated,
        driver: String,
    ) -> Result<(), String> {
        let spec = network
            .spec
            .as_ref()
            .and_then(|spec| spec.driver_config.as_ref());
        let mut options = spec
            .map(|driver| driver.options.clone())
            .unwrap_or_default();
        options.extend(
            network
                .driver_state
                .iter()
                .flat_map(|state| state.options.clone()),
        );
        let requested = parse_vnis(options.get(VXLAN_IDS).map_or("", String::as_str))?;
        let v6 = |a: &Addresses| a.subnet().addr().is_ipv6();
        let links = match allocated.subnets.iter().any(v6) {
            true => 1,
            false => allocated.subnets.len(),
        };
        for (n, addresses) in allocated.subnets.iter().take(links).enumerate() {
            let pool = addresses.subnet();
            let vni = match requested.get(n) {
                Some(vni) if self.vnis.contains(vni) => {
                    return Err(format!(
                        "could not assign vxlan id {vni} to pool {pool}: it is in use"
                    ));
                }
                Some(vni) => *vni,
                None => self
                    .next_vni()
                    .ok_or_else(|| format!("could not obtain vxlan id for pool {pool}"))?,
            };
            self.vnis.insert(vni);
            allocated.vnis.push(vni);
        }
        let list: Vec<_> = allocated.vnis.iter().map(u32::to_string).collect();
        options.insert(VXLAN_IDS.into(), list.join(","));
        network.driver_state = Some(pb::Driver {
            name: driver,
            options,
        });
        Ok(())
    }

    /// Returns the next free VNI after the last one. Nodes may still be removing the network that used a lower one before.
    fn next_vni(&mut self) -> Option<u32> {
        let free = |vni: &u32| !self.vnis.contains(vni);
        let vni = (self.last_vni + 1..=LAST_VNI)
            .find(free)
            .or_else(|| (FIRST_VNI..=LAST_VNI).find(free))?;
        self.last_vni = vni;
        Some(vni)
    }

    pub fn remove(&mut self, id: &str) {
        if let Some(allocated) = self.allocated.remove(id) {
            self.release(&allocated);
            for used in self.used.values_mut() {
                used.retain(|(network, _)| network != id);
            }
            self.used.retain(|_, used| !used.is_empty());
            self.shared.retain(|(network, _), _| network != id);
        }
    }

    fn release(&mut self, allocated: &Allocated) {
        for addresses in &allocated.subnets {
            self.pools.release(&addresses.subnet());
        }
        for vni in &allocated.vnis {
            self.vnis.remove(vni);
        }
        self.released = true;
    }

    #[cfg(test)]
    pub fn usage(&self) -> impl PartialEq + std::fmt::Debug + use<> {
        let used = |allocated: &Allocated| -> Vec<_> {
            let subnets = allocated.subnets.iter();
            subnets.map(|a| (a.subnet(), a.used())).collect()
        };
        let used: BTreeMap<_, _> = self
            .allocated
            .iter()
            .map(|(id, allocated)| (id.clone(), used(allocated)))
            .collect();
        (
            used,
            self.vnis.clone(),
            self.used.clone(),
            self.shared.clone(),
        )
    }

    /// Returns whether something was released since the last call.
    pub fn take_released(&mut self) -> bool {
        std::mem::take(&mut self.released)
    }
}

/// Adds a config without a subnet for each enabled family that has none. It gets a subnet from the default pools.
fn add_missing_families(configs: &mut Vec<pb::IpamConfig>, ipv4: bool, ipv6: bool) {
    let config = |family: AddressFamily| pb::IpamConfig {
        family: family.into(),
        ..Default::default()
    };
    if ipv4 && configs.iter().all(is_v6) {
        configs.insert(0, config(AddressFamily::Ipv4));
    }
    if ipv6 && !configs.iter().any(is_v6) {
        configs.push(config(AddressFamily::Ipv6));
    }
}

fn default_pools(cluster: &pb::Cluster) -> Vec<DefaultPool> {
    let size = match cluster.subnet_size {
        0 => 24,
        size => u8::try_from(size).unwrap_or(u8::MAX),
    };
    let parse = |text: &String| {
        let pool = text
            .parse()
            .ok()
            .and_then(|base| DefaultPool::new(base, size).ok());
        if pool.is_none() {
            tracing::error!(pool = text, size, "invalid default address pool");
        }
        pool
    };
    cluster
        .default_address_pool
        .iter()
        .filter_map(parse)
        .collect()
}

fn parse_vnis(list: &str) -> Result<Vec<u32>, String> {
    list.split(',')
        .map(str::trim)
        .filter(|vni| !vni.is_empty())
        .map(|vni| match vni.parse() {
            Ok(number) if number <= LAST_VNI => Ok(number),
            _ => Err(format!("invalid vxlan id value {vni:?} passed")),
        })
        .collect()
}
