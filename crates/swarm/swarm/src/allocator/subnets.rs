//! Allocates subnets and VNIs for networks.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::IpAddr;

use ipam::{Addresses, DefaultPool, Policy, Request, SubnetRequest, Taken, plan_network, vxlan};
use ipnet::IpNet;
use raft_store::Kind;
use swarm_wire::pb;
use swarm_wire::pb::ipam_config::AddressFamily;

use super::leases::Leases;
use crate::ext::NetworkExt;

/// The object that uses an address: a service, a task or a node.
pub type Holder = (Kind, String);

/// Network and address.
pub type UsedAddress = (String, IpAddr);

pub struct Networks {
    pools: Vec<DefaultPool>,
    pub(super) allocated: BTreeMap<String, Allocated>,
    /// Where the search for a free VNI goes on. Nodes may still be removing the network that had a
    /// lower one.
    pub(super) next_vni: u32,
    /// Each holder's addresses, sorted. A `BTreeSet` would take 500 bytes for a single address.
    /// The hash map is faster than a tree, but no result may depend on its order.
    pub(super) used: HashMap<Holder, Vec<UsedAddress>>,
    /// Addresses with several holders, and how many there are beside the first.
    pub(super) shared: BTreeMap<UsedAddress, usize>,
    /// Whether objects that are waiting may get what they need now.
    pub(super) released: bool,
    pub(super) leases: Leases,
}

/// An allocated network.
pub(super) struct Allocated {
    pub(super) name: String,
    pub(super) subnets: Vec<Addresses>,
    /// The name of the plugin that chooses the addresses.
    pub(super) ipam_plugin: Option<String>,
    vnis: Vec<u32>,
    node_local: bool,
}

impl Default for Networks {
    fn default() -> Self {
        Self {
            pools: vec![DefaultPool::swarm()],
            allocated: BTreeMap::new(),
            next_vni: *vxlan::VNIS.start(),
            used: HashMap::new(),
            shared: BTreeMap::new(),
            released: false,
            leases: Leases::default(),
        }
    }
}

impl Networks {
    /// Sets the cluster's address pools. The IPv6 pool follows from the cluster's id.
    pub fn set_pools(&mut self, cluster: &pb::Cluster) {
        self.pools = default_pools(cluster);
        self.pools.push(DefaultPool::unique_local(&cluster.id));
    }

    pub fn is_node_local(&self, id: &str) -> bool {
        let network = self.allocated.get(id);
        network.is_some_and(|network| network.node_local)
    }

    /// Returns the nodes that have an address in the network.
    pub fn nodes_on(&self, id: &str) -> BTreeSet<String> {
        let on_it = |used: &[UsedAddress]| used.iter().any(|(network, _)| network == id);
        self.used
            .iter()
            .filter(|((kind, _), used)| *kind == Kind::Node && on_it(used))
            .map(|((_, node), _)| node.clone())
            .collect()
    }

    /// Returns a new network with its subnets, gateways and VNIs, which are in use from now on.
    /// Default subnets do not overlap `avoid`, nor `host_networks` if there is a choice.
    pub fn allocate(
        &mut self,
        network: &pb::Network,
        avoid: &[IpNet],
        host_networks: &[IpNet],
    ) -> Result<pb::Network, ipam::Error> {
        let mut spec = network.spec.clone().unwrap_or_default();
        // It has the pools of an IPAM plugin.
        spec.ipam = network.ipam.clone().or(spec.ipam);
        let mut options = spec.driver_config.clone().unwrap_or_default().options;
        let mut ipam = spec.ipam.clone().unwrap_or_default();
        if network.is_node_local() {
            // Keep the user's settings, because each node applies them. (Docker's managers drop
            // them.) Docker's agents expect the driver to be set.
            ipam.driver = Some(pb::Driver::default());
        } else {
            let policy = Policy {
                pools: &self.pools,
                avoid,
                host_networks,
                first_vni: self.next_vni,
            };
            let plan = plan_network(&request(&spec), &self.taken(), &policy)?;
            self.next_vni = plan.next_vni;
            let vnis = vxlan::format_ids(plan.subnets.iter().filter_map(|planned| planned.vni));
            options.insert(vxlan::IDS_OPTION.into(), vnis);
            let configs = plan.subnets.iter().map(|planned| {
                let given = planned.requested.and_then(|n| ipam.configs.get(n));
                let family = match planned.subnet {
                    IpNet::V4(_) => AddressFamily::Ipv4,
                    IpNet::V6(_) => AddressFamily::Ipv6,
                };
                pb::IpamConfig {
                    family: family.into(),
                    subnet: planned.subnet.to_string(),
                    gateway: planned.gateway.to_string(),
                    ..given.cloned().unwrap_or_default()
                }
            });
            ipam.configs = configs.collect();
            ipam.driver.get_or_insert_with(|| pb::Driver {
                name: "default".into(),
                ..Default::default()
            });
        }
        let name = network.driver().to_owned();
        let network = pb::Network {
            driver_state: Some(pb::Driver { name, options }),
            ipam: Some(ipam),
            ..network.clone()
        };
        self.reserve(&network);
        Ok(network)
    }

    /// Notes the subnets, gateways and VNIs that an allocated network has.
    pub fn reserve(&mut self, network: &pb::Network) {
        if self.allocated.contains_key(&network.id) {
            return;
        }
        let node_local = network.is_node_local();
        let configs = network.ipam.iter().filter(|_| !node_local);
        let configs = configs.flat_map(|ipam| &ipam.configs);
        let state = network.driver_state.as_ref();
        let state = state.filter(|_| network.driver() == "overlay");
        let vnis = state.and_then(|state| state.options.get(vxlan::IDS_OPTION));
        let vnis = vnis.into_iter().flat_map(|list| list.split(','));
        let allocated = Allocated {
            name: network.name().to_owned(),
            subnets: configs.filter_map(free_addresses).collect(),
            ipam_plugin: network.ipam_plugin().map(|ipam| ipam.name.clone()),
            vnis: vnis.filter_map(|vni| vni.trim().parse().ok()).collect(),
            node_local,
        };
        self.allocated.insert(network.id.clone(), allocated);
        // Services and tasks may be waiting for this network.
        self.released = true;
    }

    fn taken(&self) -> Taken {
        let networks = || self.allocated.values();
        let subnets = networks().flat_map(|network| &network.subnets);
        Taken {
            subnets: subnets.map(Addresses::subnet).collect(),
            vnis: networks().flat_map(|n| &n.vnis).copied().collect(),
        }
    }

    pub fn remove(&mut self, id: &str) {
        if self.allocated.remove(id).is_some() {
            self.released = true;
            for used in self.used.values_mut() {
                used.retain(|(network, _)| network != id);
            }
            self.used.retain(|_, used| !used.is_empty());
            self.shared.retain(|(network, _), _| network != id);
            self.leases.forget_network(id);
        }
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
            self.taken().vnis,
            BTreeMap::from_iter(self.used.clone()),
            self.shared.clone(),
        )
    }

    /// Returns whether something was released since the last call.
    pub fn take_released(&mut self) -> bool {
        std::mem::take(&mut self.released)
    }
}

/// Returns what a spec asks of the planner.
pub fn request(spec: &pb::NetworkSpec) -> Request<'_> {
    let configs = spec.ipam.iter().flat_map(|ipam| &ipam.configs);
    let subnets = configs.map(|config| SubnetRequest {
        subnet: &config.subnet,
        range: &config.range,
        gateway: &config.gateway,
        reserved: Some(&config.reserved),
    });
    Request {
        // A plugin's pools are planned like subnets that the user has chosen.
        ipam_driver: "",
        ipv4: !spec.ipv4_disabled,
        ipv6: spec.ipv6_enabled,
        subnets: subnets.collect(),
        options: spec.driver_config.as_ref().map(|driver| &driver.options),
    }
}

/// Returns the addresses of an allocated subnet, without its gateway and auxiliary addresses.
fn free_addresses(config: &pb::IpamConfig) -> Option<Addresses> {
    let mut addresses = Addresses::new(config.subnet.parse().ok()?, config.range.parse().ok());
    // Managers write the gateway with or without a prefix length.
    let gateway = config.gateway.split('/').take(1);
    let reserved = gateway.chain(config.reserved.values().map(String::as_str));
    for address in reserved.filter_map(|text| text.parse().ok()) {
        let _ = addresses.claim(address);
    }
    Some(addresses)
}

fn default_pools(cluster: &pb::Cluster) -> Vec<DefaultPool> {
    if cluster.default_address_pool.is_empty() {
        return vec![DefaultPool::swarm()];
    }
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
