//! Plans a network that several hosts share: its subnets, gateways and VNIs.
//!
//! A swarm, a key-value store and a mesh all call [`plan_network`], and store the result. Hosts
//! read it from there: nobody plans an existing network again.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ipnet::IpNet;

use crate::addresses::Addresses;
use crate::error::Error;
use crate::pools::{DefaultPool, Pools};
use crate::vxlan::{self, VNIS};

/// The settings of a new network, as the user wrote them.
#[derive(Clone, Debug)]
pub struct Request<'a> {
    pub ipam_driver: &'a str,
    pub ipv4: bool,
    pub ipv6: bool,
    pub subnets: Vec<SubnetRequest<'a>>,
    /// Driver options, which may choose the VNIs.
    pub options: Option<&'a BTreeMap<String, String>>,
}

/// The settings of one subnet. Empty ones are left to the planner.
#[derive(Clone, Copy, Debug, Default)]
pub struct SubnetRequest<'a> {
    /// With an unspecified address, as in `0.0.0.0/26`, it asks for any free subnet of that size.
    pub subnet: &'a str,
    pub range: &'a str,
    pub gateway: &'a str,
    /// Auxiliary addresses by name.
    pub reserved: Option<&'a BTreeMap<String, String>>,
}

/// The subnets and VNIs of the existing networks. Those of a mesh that was split may overlap.
#[derive(Clone, Debug, Default)]
pub struct Taken {
    pub subnets: Vec<IpNet>,
    pub vnis: BTreeSet<u32>,
}

/// How a control plane chooses what the user has left open.
#[derive(Clone, Copy, Debug)]
pub struct Policy<'a> {
    /// Default pools of both families, in the order in which they are tried.
    pub pools: &'a [DefaultPool],
    /// Subnets to leave out of the default pools. The user may still choose them.
    pub avoid: &'a [IpNet],
    /// The hosts' own networks. Default subnets overlap them only if the pools leave no choice.
    pub host_networks: &'a [IpNet],
    /// Where the search for free VNIs begins.
    pub first_vni: u32,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Plan {
    /// IPv4 subnets first.
    pub subnets: Vec<PlannedSubnet>,
    /// Where the search for free VNIs has ended.
    pub next_vni: u32,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PlannedSubnet {
    /// Its position in [`Request::subnets`]; `None` if it was not requested.
    pub requested: Option<usize>,
    pub subnet: IpNet,
    pub gateway: IpAddr,
    /// `None` if it shares the VNI of the first subnet.
    pub vni: Option<u32>,
}

/// Gives a network the subnets that it asks for, a free one for each enabled family without any,
/// a gateway in each, and VNIs.
pub fn plan_network(request: &Request, taken: &Taken, policy: &Policy) -> Result<Plan, Error> {
    let mut subnets = request.chosen_subnets()?;
    let mut pools = Pools::new(policy.pools.to_vec());
    let mut existing = taken.subnets.clone();
    // With the largest first, one that cannot be claimed is inside another.
    existing.sort_by_key(IpNet::prefix_len);
    for subnet in existing {
        let _ = pools.claim(subnet);
    }
    let is_size_only = |s: &PlannedSubnet| s.subnet.addr().is_unspecified();
    for planned in subnets.iter().filter(|s| !is_size_only(s)) {
        pools.claim(planned.subnet)?;
    }
    for planned in subnets.iter_mut().filter(|s| is_size_only(s)) {
        let v6 = planned.subnet.addr().is_ipv6();
        let size = planned.subnet.prefix_len();
        let free = default_subnet(&mut pools, v6, size, policy)?;
        *planned = SubnetRequest::default().plan(free, planned.requested)?;
    }
    for (v6, enabled) in [(false, request.ipv4), (true, request.ipv6)] {
        if enabled && !subnets.iter().any(|s| s.subnet.addr().is_ipv6() == v6) {
            let free = default_subnet(&mut pools, v6, 0, policy)?;
            subnets.push(SubnetRequest::default().plan(free, None)?);
        }
    }
    subnets.sort_by_key(|s| s.subnet.addr().is_ipv6());
    let chosen = request.options.and_then(|o| o.get(vxlan::IDS_OPTION));
    let chosen = vxlan::parse_ids(chosen.map_or("", String::as_str))?;
    assign_vnis(subnets, &chosen, taken.vnis.clone(), policy.first_vni)
}

/// Takes a subnet of the default pools. A route such as `10.0.0.0/8` can cover them all: then the
/// widest of the hosts' networks are given up first.
fn default_subnet(pools: &mut Pools, v6: bool, size: u8, policy: &Policy) -> Result<IpNet, Error> {
    let mut hosts = policy.host_networks.to_vec();
    loop {
        let avoid = [policy.avoid, &hosts].concat();
        if let Ok(free) = pools.take_sized(v6, size, &avoid) {
            return Ok(free);
        }
        let Some(widest) = hosts.iter().map(IpNet::prefix_len).min() else {
            pools.take_sized(v6, size, &[])?;
            return Err(Error::PoolsAvoided);
        };
        hosts.retain(|network| network.prefix_len() > widest);
    }
}

/// Gives each subnet a VNI, as Docker's nodes expect. A network with IPv6 gets a single one, so
/// that all its subnets are on one link.
fn assign_vnis(
    mut subnets: Vec<PlannedSubnet>,
    chosen: &[u32],
    mut taken: BTreeSet<u32>,
    mut next_vni: u32,
) -> Result<Plan, Error> {
    let has_v6 = subnets.iter().any(|s| s.subnet.addr().is_ipv6());
    let links = if has_v6 { 1 } else { subnets.len() };
    for (n, planned) in subnets.iter_mut().take(links).enumerate() {
        let vni = match chosen.get(n) {
            Some(0) => return Err(Error::InvalidVni("0".into())),
            Some(vni) => *vni,
            None => {
                let mut vnis = (next_vni.max(*VNIS.start())..=*VNIS.end()).chain(VNIS);
                let free = vnis.find(|vni| !taken.contains(vni));
                next_vni = free.ok_or(Error::NoVni(planned.subnet))? + 1;
                next_vni - 1
            }
        };
        if !taken.insert(vni) {
            return Err(Error::VniInUse(vni, planned.subnet));
        }
        planned.vni = Some(vni);
    }
    Ok(Plan { subnets, next_vni })
}

impl Request<'_> {
    /// Checks the IPAM settings, and returns the subnets that the user chose, without VNIs.
    pub fn chosen_subnets(&self) -> Result<Vec<PlannedSubnet>, Error> {
        if !self.ipam_driver.is_empty() && !self.ipam_driver.eq_ignore_ascii_case("default") {
            return Err(Error::Driver(self.ipam_driver.to_owned()));
        }
        let given = self.subnets.iter().enumerate();
        let given = given.filter(|(_, s)| [s.subnet, s.range, s.gateway] != [""; 3]);
        let planned = given.map(|(n, request)| {
            let subnet = parse::<IpNet>("subnet", request.subnet)?.trunc();
            if !self.ipv4 && subnet.addr().is_ipv4() {
                let why = format!("IPv4 is disabled, and {subnet} is a subnet of it");
                return Err(Error::Config(why));
            }
            let has_addresses = [request.range, request.gateway] != [""; 2]
                || request.reserved.is_some_and(|all| !all.is_empty());
            if subnet.addr().is_unspecified() && has_addresses {
                return Err(Error::SizeOnly(subnet));
            }
            request.plan(subnet, Some(n))
        });
        planned.collect()
    }
}

impl SubnetRequest<'_> {
    /// Takes the chosen gateway, or else the first free address of the range.
    fn plan(&self, subnet: IpNet, requested: Option<usize>) -> Result<PlannedSubnet, Error> {
        let outside = |what| Error::Config(format!("subnet {subnet} does not contain {what}"));
        let range = (!self.range.is_empty()).then(|| parse::<IpNet>("range", self.range));
        let range = range.transpose()?;
        if range.is_some_and(|range| !subnet.contains(&range.addr())) {
            return Err(outside(format!("range {}", self.range)));
        }
        let mut addresses = Addresses::new(subnet, range);
        let reserved = self.reserved.into_iter().flat_map(BTreeMap::values);
        for address in reserved.filter_map(|text| text.parse().ok()) {
            let claimed = addresses.claim(address);
            claimed.map_err(|why| Error::Auxiliary(address, why.into()))?;
        }
        let gateway = match self.gateway {
            "" => addresses.take(),
            text => parse("gateway", text).map(|ip| addresses.claim(ip).map(|()| ip))?,
        };
        let gateway = gateway.map_err(|why| match why {
            Error::OutOfRange => outside(format!("gateway {}", self.gateway)),
            why => Error::Gateway(subnet, why.into()),
        })?;
        Ok(PlannedSubnet {
            requested,
            subnet,
            gateway,
            vni: None,
        })
    }
}

fn parse<T: std::str::FromStr>(name: &str, text: &str) -> Result<T, Error> {
    let invalid = |_| Error::Config(format!("invalid {name} {text}"));
    text.parse().map_err(invalid)
}
