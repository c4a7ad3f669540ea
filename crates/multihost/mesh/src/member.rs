//! This host's part in the mesh: its records, and the addresses that its containers have. No I/O, clock or randomness of its own.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::ops::RangeInclusive;

use anyhow::{Result, bail};
use cnm::SharedNetwork;
use cnm::model::{ANCHOR_SANDBOX, HOST_SANDBOX};
use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use crate::address::HostId;
use crate::check::check;
use crate::offsets::Layout;
use crate::records::{Host, Network, Records};
use crate::ring::Ring;

/// Reasons why a host has lost its identity.
pub const REMOVED: &str = "it has been removed";
pub const COPY: &str = "it is a copy of another host, or was restored from a snapshot";
pub const OTHER_MACHINE: &str = "it is a copy of another host, whose machine wrote its data";

/// A span with fewer addresses may consist of ones that users have chosen.
const SHORT_SPAN: u64 = 16;
/// A record that replaces a copy's is this far ahead, so that it also replaces those that the copy has written meanwhile.
const LEAD: u64 = 100;

/// Whether this host is the one that the others know by its id.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Standing {
    /// It has met no other host since its start, and keeps its own record to itself. No later version than this one has left it.
    Unchecked {
        told: u64,
    },
    Genuine,
    /// Another host has, or had, the same id and later records.
    Copy,
}

pub struct Member {
    id: HostId,
    records: Records,
    /// Addresses of this host's containers, by network and container.
    in_use: BTreeMap<String, BTreeMap<String, Vec<IpAddr>>>,
    /// This host is asking all others whether it may take over the addresses of removed hosts.
    taking_over: bool,
    standing: Standing,
    /// The last version of its record that this host had told others before its start.
    told_before: Option<u64>,
}

/// Addresses that a host would like to have from their owner.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Wanted {
    pub network: String,
    /// Position of the subnet in the network.
    pub subnet: usize,
    /// `None` for any free addresses.
    pub address: Option<u64>,
}

/// Why a container gets no address.
#[derive(Debug, PartialEq)]
pub enum Denied {
    /// Other hosts own the addresses: any one of these wishes is enough.
    AskOthers(Vec<Wanted>),
    InUse(IpAddr),
    NotInNetwork(IpAddr),
}

impl Member {
    pub fn new(id: HostId, records: Records) -> Self {
        Self {
            id,
            records,
            in_use: BTreeMap::new(),
            taking_over: false,
            standing: Standing::Genuine,
            told_before: None,
        }
    }

    pub fn id(&self) -> HostId {
        self.id
    }

    pub fn records(&self) -> &Records {
        &self.records
    }

    fn is_removed(&self) -> bool {
        self.records.is_removed(self.id)
    }

    pub fn standing(&self) -> Standing {
        self.standing
    }

    /// Why this host has to join the mesh as a new one.
    pub fn lost_identity(&self) -> Option<&'static str> {
        match (self.is_removed(), self.standing) {
            (true, _) => Some(REMOVED),
            (_, Standing::Copy) => Some(COPY),
            _ => None,
        }
    }

    /// Goes back to what is on the disk. A copy stays one.
    pub fn restore(&mut self, records: Records, standing: Standing) {
        self.records = records;
        if self.standing != Standing::Copy {
            self.standing = standing;
        }
    }

    /// Remembers the addresses of a container that was running before this host's daemon was.
    pub fn add_container(&mut self, network: &str, container: String, addresses: Vec<IpAddr>) {
        let containers = self.in_use.entry(network.to_owned()).or_default();
        containers.insert(container, addresses);
    }

    /// Changes what this host says about itself.
    pub fn describe(&mut self, change: impl FnOnce(&mut Host)) {
        if self.lost_identity().is_some() {
            return;
        }
        let own = self.records.hosts.entry(self.id).or_default();
        let before = own.clone();
        change(own);
        if *own != before {
            own.version += 1;
        }
    }

    /// Gives this host's record a new version, which no snapshot from before has.
    pub fn advance(&mut self) {
        self.describe(|own| own.version += 1);
    }

    /// Learns what another host has sent.
    pub fn learn(&mut self, from: HostId, news: Records, spare: u16) -> Result<()> {
        if self.records.is_removed(from) {
            bail!("it has been removed from the mesh");
        }
        check(&news, &self.records)?;
        self.merge(news, spare);
        Ok(())
    }

    /// Learns what another host knows. `spare` is a random number, in case another host has the same one as this host.
    pub fn merge(&mut self, news: Records, spare: u16) {
        let own = self.records.hosts.get(&self.id).cloned();
        if let Standing::Unchecked { told } = self.standing {
            self.told_before = Some(told);
        }
        let is_untold = |known: &Host| self.told_before.is_some_and(|told| known.version > told);
        let is_copy = |(own, known): (&Host, &Host)| match self.standing {
            // This host has not written that version, or its disk has forgotten it.
            Standing::Unchecked { .. } => is_untold(known),
            // The hosts that it has met first may have been away.
            _ if known.started < own.started && is_untold(known) => true,
            // Of two hosts that have both been accepted, the one that was started last gives way.
            _ => known.version > own.version && known.started <= own.started,
        };
        if own
            .as_ref()
            .zip(news.hosts.get(&self.id))
            .is_some_and(is_copy)
        {
            self.standing = Standing::Copy;
        }
        self.records.merge(news);
        if self.lost_identity().is_some() {
            return;
        }
        self.standing = Standing::Genuine;
        // A copy has been started, and learns of this host from the answer.
        if let (Some(own), Some(known)) = (own, self.records.hosts.get_mut(&self.id))
            && own != *known
        {
            *known = Host {
                version: known.version + LEAD,
                replaces: known.started,
                ..own
            };
        }
        let own = self.records.hosts.get(&self.id).map_or(0, |own| own.number);
        let is_theirs = |(id, host): (HostId, &Host)| id < self.id && host.number == own;
        if self.records.members().any(is_theirs) {
            let free = self.free_number(spare);
            self.describe(|own| own.number = free);
        }
    }

    /// The first free number from `from` on. 0 and the last one are no host's.
    pub fn free_number(&self, from: u16) -> u16 {
        let taken: BTreeSet<u16> = self.records.members().map(|(_, h)| h.number).collect();
        let mut candidates = (from..u16::MAX).chain(1..from);
        let free = candidates.find(|number| *number > 0 && !taken.contains(number));
        free.unwrap_or(1)
    }

    /// Adds a network. Its addresses are divided among these hosts. The first one also gets those outside its range.
    pub fn add_network(&mut self, network: SharedNetwork, hosts: &[HostId]) {
        let rings = network.subnets.iter().map(|subnet| {
            let mut ring = Ring::new(*hosts.first().unwrap_or(&self.id));
            ring.divide(&Layout::new(&network, subnet).range, hosts);
            ring
        });
        let record = Network {
            rings: rings.collect(),
            network,
            removed: false,
            original: None,
        };
        let id = record.network.id.clone();
        self.records.networks.insert(id, record);
    }

    pub fn remove_network(&mut self, id: &str) {
        if let Some(network) = self.records.networks.get_mut(id) {
            network.removed = true;
            network.rings.clear();
            network.network.subnets.clear();
        }
    }

    /// Gives a container an address of each family that the network has, or those that it wants.
    pub fn allocate(
        &mut self,
        network: &str,
        container: &str,
        wanted: &[IpAddr],
    ) -> Result<Vec<IpNet>, Denied> {
        self.release(network, container);
        // Users choose low addresses for their containers.
        let is_of_host = container == HOST_SANDBOX || container.starts_with(ANCHOR_SANDBOX);
        let mut given = Vec::new();
        for v6 in [false, true] {
            let wanted = wanted.iter().copied().find(|ip| ip.is_ipv6() == v6);
            given.extend(self.choose(network, v6, wanted, is_of_host)?);
        }
        let addresses = given.iter().map(IpNet::addr).collect();
        let containers = self.in_use.entry(network.to_owned()).or_default();
        containers.insert(container.to_owned(), addresses);
        Ok(given)
    }

    /// `None` if the network has no subnet of this family.
    fn choose(
        &self,
        id: &str,
        v6: bool,
        wanted: Option<IpAddr>,
        from_end: bool,
    ) -> Result<Option<IpNet>, Denied> {
        let mut others = Vec::new();
        let layouts = self.layouts(id);
        let of_family = |(_, layout): &(usize, Layout)| {
            layout
                .address(0)
                .is_some_and(|first| first.addr().is_ipv6() == v6)
        };
        for (subnet, layout) in layouts.into_iter().enumerate().filter(of_family) {
            let address = match wanted {
                Some(ip) => match layout.offset(ip) {
                    Some(offset) if self.is_free(id, &layout, offset) => Some(offset),
                    Some(_) => return Err(Denied::InUse(ip)),
                    None => continue,
                },
                None => None,
            };
            let free = match address {
                Some(offset) => Some(offset).filter(|at| self.owns(id, subnet, *at)),
                None if from_end => self.free(id, subnet).last().map(|free| *free.end()),
                None => self.first_free(id, subnet),
            };
            if let Some(free) = free {
                return Ok(layout.address(free));
            }
            others.push(Wanted {
                network: id.to_owned(),
                subnet,
                address,
            });
        }
        match (others.is_empty(), wanted) {
            (false, _) => Err(Denied::AskOthers(others)),
            (true, Some(ip)) => Err(Denied::NotInNetwork(ip)),
            (true, None) => Ok(None),
        }
    }

    /// Short spans come last. This host has asked for them for containers with `--ip`, which may start again.
    fn first_free(&self, id: &str, subnet: usize) -> Option<u64> {
        let ring = self.records.networks.get(id)?.rings.get(subnet)?;
        let shortness = |address: &u64| match ring.spans().find(|(span, _)| span.contains(address))
        {
            // The subnet's first span was never asked for.
            Some((span, _)) if *span.start() > 0 => {
                SHORT_SPAN.saturating_sub(span.end() - span.start())
            }
            _ => 0,
        };
        self.free(id, subnet)
            .map(|free| *free.start())
            .min_by_key(shortness)
    }

    /// Whether a container of this host has an address in the network, also one that is still starting.
    pub fn has_addresses(&self, network: &str) -> bool {
        self.in_use.get(network).is_some_and(|all| !all.is_empty())
    }

    pub fn release(&mut self, network: &str, container: &str) {
        if let Some(containers) = self.in_use.get_mut(network) {
            containers.remove(container);
        }
    }

    /// Adds the addresses of one container to those of another.
    pub fn pass(&mut self, network: &str, from: &str, to: &str) {
        if let Some(containers) = self.in_use.get_mut(network)
            && let Some(addresses) = containers.remove(from)
        {
            containers.entry(to.into()).or_default().extend(addresses);
        }
    }

    /// Passes on addresses that no container of this host uses: the one that is wanted, or half of the largest free span.
    /// Returns whether there were any.
    pub fn give(&mut self, wanted: &Wanted, to: HostId) -> bool {
        let Wanted {
            network, subnet, ..
        } = wanted;
        let span = match wanted.address {
            Some(address) => {
                let layouts = self.layouts(network);
                let layout = layouts.get(*subnet);
                let free = layout.is_some_and(|layout| self.is_free(network, layout, address));
                (free && self.owns(network, *subnet, address)).then_some(address..=address)
            }
            None => {
                let spans = self.free(network, *subnet);
                let largest = spans.max_by_key(|span| span.end() - span.start());
                largest.map(|span| {
                    let half = span.start() + (span.end() - span.start()).div_ceil(2);
                    half..=*span.end()
                })
            }
        };
        let is_member = self.records.members().any(|(id, _)| id == to);
        let ring = self.records.networks.get_mut(network);
        let ring = ring.and_then(|network| network.rings.get_mut(*subnet));
        match (span, ring) {
            (Some(span), Some(ring)) if is_member => {
                ring.transfer(&span, to);
                true
            }
            _ => false,
        }
    }

    /// Other hosts that own wanted addresses, those with the most first. Some may have been removed.
    pub fn owners(&self, wanted: &Wanted) -> Vec<HostId> {
        let network = self.records.networks.get(&wanted.network);
        let ring = network.and_then(|network| network.rings.get(wanted.subnet));
        let layouts = self.layouts(&wanted.network);
        let (Some(ring), Some(layout)) = (ring, layouts.get(wanted.subnet)) else {
            return Vec::new();
        };
        let range = match wanted.address {
            Some(address) => address..=address,
            None => layout.range.clone(),
        };
        let mut owned = BTreeMap::<HostId, u64>::new();
        for (span, owner) in ring.spans() {
            let first = *span.start().max(range.start());
            let last = *span.end().min(range.end());
            if first <= last && owner != self.id {
                let total = owned.entry(owner).or_default();
                *total = total.saturating_add(last - first).saturating_add(1);
            }
        }
        let mut owners: Vec<_> = owned.into_iter().collect();
        owners.sort_by_key(|(id, total)| (std::cmp::Reverse(*total), *id));
        owners.into_iter().map(|(id, _)| id).collect()
    }

    /// Subnets of which this host has no free address.
    pub fn shortages(&self) -> Vec<Wanted> {
        let networks = self.records.live_networks();
        let subnets = networks.flat_map(|(id, n)| (0..n.rings.len()).map(move |s| (id, s)));
        let short = subnets.filter(|(id, subnet)| self.free(id, *subnet).next().is_none());
        let wanted = short.map(|(id, subnet)| Wanted {
            network: id.to_owned(),
            subnet,
            address: None,
        });
        wanted.collect()
    }

    fn layouts(&self, network: &str) -> Vec<Layout> {
        let network = self.records.networks.get(network).map(|n| &n.network);
        let subnets = network
            .into_iter()
            .flat_map(|n| n.subnets.iter().map(move |s| (n, s)));
        subnets
            .map(|(network, subnet)| Layout::new(network, subnet))
            .collect()
    }

    fn owns(&self, network: &str, subnet: usize, address: u64) -> bool {
        let network = self.records.networks.get(network);
        let ring = network.and_then(|network| network.rings.get(subnet));
        ring.and_then(|ring| ring.owner(address)) == Some(self.id)
    }

    fn used(&self, network: &str, layout: &Layout) -> BTreeSet<u64> {
        let containers = self.in_use.get(network).into_iter().flatten();
        let addresses = containers.flat_map(|(_, addresses)| addresses);
        addresses.filter_map(|ip| layout.offset(*ip)).collect()
    }

    /// Whether the address can be a container's, as far as this host knows.
    fn is_free(&self, network: &str, layout: &Layout, address: u64) -> bool {
        !layout.reserved.contains(&address) && !self.used(network, layout).contains(&address)
    }

    /// Spans of addresses that this host can give out.
    fn free(&self, id: &str, subnet: usize) -> impl Iterator<Item = RangeInclusive<u64>> + use<> {
        let mut free = Vec::new();
        let ring = self
            .records
            .networks
            .get(id)
            .and_then(|n| n.rings.get(subnet));
        if let (Some(ring), Some(layout)) = (ring, self.layouts(id).get(subnet)) {
            let mut taken = self.used(id, layout);
            taken.extend(&layout.reserved);
            for (span, _) in ring.spans().filter(|(_, owner)| *owner == self.id) {
                let first = *span.start().max(layout.range.start());
                let last = *span.end().min(layout.range.end());
                if first > last {
                    continue;
                }
                // One more than the last address may not fit into 64 bits.
                let taken = taken.range(first..=last).map(|at| u128::from(*at));
                let mut start = u128::from(first);
                for end in taken.chain([u128::from(last) + 1]) {
                    if start < end {
                        free.push(start as u64..=(end - 1) as u64);
                    }
                    start = end + 1;
                }
            }
        }
        free.into_iter()
    }

    /// Removes a host for good. Returns whether it was a member.
    pub fn remove_host(&mut self, id: HostId) -> bool {
        let host = self.records.hosts.get_mut(&id).filter(|host| !host.removed);
        host.map(|host| host.removed = true).is_some()
    }

    /// Whether removed hosts still own addresses.
    pub fn has_abandoned(&self) -> bool {
        let rings = self.records.live_networks().flat_map(|(_, n)| &n.rings);
        let mut owners = rings.flat_map(|ring| ring.spans().map(|(_, owner)| owner));
        owners.any(|owner| self.records.is_removed(owner))
    }

    /// Begins to take over the addresses of removed hosts. First, every other member has to agree by [`Self::agree`]: two hosts
    /// that try at the same time refuse each other, and a host that is cut off stops both.
    pub fn begin_takeover(&mut self) {
        self.taking_over = true;
    }

    /// Answers another host that wants to take over. It must have merged this host's records, and this host its records.
    pub fn agree(&self) -> bool {
        !self.taking_over
    }

    /// Ends the attempt. `agreed`: the hosts that have agreed, whose records have been merged since the attempt began. Returns
    /// whether the addresses are this host's now.
    pub fn end_takeover(&mut self, agreed: &BTreeSet<HostId>) -> bool {
        self.taking_over = false;
        let agrees = |(id, _): (HostId, &Host)| id == self.id || agreed.contains(&id);
        if !self.records.members().all(agrees) || self.is_removed() {
            return false;
        }
        let Records { hosts, networks } = &mut self.records;
        let removed = |host: &HostId| hosts.get(host).is_some_and(|host| host.removed);
        for ring in networks.values_mut().flat_map(|network| &mut network.rings) {
            let abandoned: Vec<_> = ring.spans().filter(|(_, owner)| removed(owner)).collect();
            for (span, _) in abandoned {
                ring.transfer(&span, self.id);
            }
        }
        true
    }
}
