//! The policy filter: its programs and the entries of its maps (`bpf/policy_filter.bpf.c` says how
//! it works).
//!
//! Programs and maps stay with the links while the daemon restarts. Any filtered link leads to the
//! maps.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, Ipv6Addr};

use encodings::fnv;
use ipnet::IpNet;

use super::balance::NetnsCookie;
use super::connections::Connections;
use super::link::{Direction, LinkProgram};
use super::object::{File, Loaded, Source, kernel_name};
use super::service_maps::{parse_address, sixteen_bytes, word, words};
use super::sys::{self, Map};
use crate::report::{Fault, SeenFlow, SeenFlows};
use crate::row::{FilteredEndpoint, PolicyFilter, Ports, Proof};

pub(super) static OBJECT: &File = &File(*include_bytes!(concat!(
    env!("OUT_DIR"),
    "/policy_filter.o"
)));

/// Added to the protocol of a grant that says that some port is allowed. Fragments show no port.
const SOME_PORT: u32 = 0x100;

/// The maps that rows fill, in the order in which entries are added.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Table {
    Grants,
    Subnets,
    Members,
    Endpoints,
}

impl Table {
    const ALL: [Self; 4] = [Self::Grants, Self::Subnets, Self::Members, Self::Endpoints];

    fn name(self) -> &'static str {
        ["grants", "subnets", "members", "endpoints"][self as usize]
    }
}

/// Values by map and key.
pub type Entries = BTreeMap<(Table, Vec<u8>), Vec<u8>>;

/// The maps of this host's filters, and the programs of each namespace.
pub struct PolicyFilters {
    maps: BTreeMap<String, Map>,
    programs: BTreeMap<NetnsCookie, [LinkProgram; 2]>,
    /// The count in the map `unseen` when it was last read.
    unseen: u64,
    pub connections: Connections,
}

impl PolicyFilters {
    /// Creates the maps, or takes over those of a program of a previous run.
    pub fn start(former: Option<&LinkProgram>) -> io::Result<Self> {
        let found = former.map(|program| sys::maps(&program.fd)).transpose()?;
        let mut found: BTreeMap<_, _> = found.into_iter().flatten().collect();
        let mut maps = BTreeMap::new();
        for (name, shape) in Source::read(OBJECT)?.maps() {
            let map = match found.remove(&kernel_name(&name)) {
                Some((found, map)) if found == shape => map,
                _ => Map::create(shape, &kernel_name(&name))?,
            };
            maps.insert(name, map);
        }
        maps.remove("own");
        Ok(Self {
            connections: Connections::new(&maps)?,
            maps,
            programs: BTreeMap::new(),
            unseen: 0,
        })
    }

    fn map(&self, name: &str) -> io::Result<&Map> {
        Ok(self.maps.get(name).ok_or(io::ErrorKind::NotFound)?)
    }

    /// Returns the programs for the links of a namespace, and loads them if necessary.
    pub fn programs(&mut self, netns: NetnsCookie) -> io::Result<&[LinkProgram; 2]> {
        if !self.programs.contains_key(&netns) {
            let source = Source::read(OBJECT)?;
            let mut shared = BTreeMap::new();
            for (name, shape) in source.maps() {
                if let Some(map) = self.maps.get(&name) {
                    shared.insert(kernel_name(&name), (shape, map.try_clone()?));
                }
            }
            let Loaded { mut programs, maps } = source.load(shared)?;
            let own = maps.get("own").ok_or(io::ErrorKind::NotFound)?;
            own.set(&[0; 4], &netns.to_ne_bytes())?;
            // What the container receives, the outer end sends.
            let both = [
                LinkProgram::take(&mut programs, "guard_in", Direction::Egress)?,
                LinkProgram::take(&mut programs, "guard_out", Direction::Ingress)?,
            ];
            self.programs.insert(netns, both);
        }
        Ok(self.programs.get(&netns).ok_or(io::ErrorKind::NotFound)?)
    }

    /// Returns the id of the map that the resolvers fill.
    pub fn resolved_map(&self) -> io::Result<u32> {
        self.map("resolved")?.id()
    }

    /// Closes the programs of a namespace that has no filtered link any more.
    pub fn close_programs(&mut self, netns: NetnsCookie) {
        self.programs.remove(&netns);
    }

    /// Writes the entries that are new, and then removes those that are gone. So what both allow is never refused.
    pub fn change(&self, old: &Entries, new: &Entries) -> io::Result<()> {
        for (place @ (table, key), value) in new {
            if old.get(place) != Some(value) {
                self.map(table.name())?.set(key, value)?;
            }
        }
        let mut gone = old.keys().rev().filter(|place| !new.contains_key(*place));
        gone.try_for_each(|(table, key)| self.map(table.name())?.remove(key))
    }

    /// Whether the maps have these entries. A look-up in a trie may find one with a shorter prefix, which has to do.
    pub fn has(&self, entries: &Entries) -> bool {
        entries.iter().all(|((table, key), value)| {
            let found = self.map(table.name()).and_then(|map| map.get(key));
            found.is_ok_and(|found| found.as_ref() == Some(value))
        })
    }

    /// Removes all entries but these. Returns how many there were.
    pub fn retain(&self, wanted: &Entries) -> io::Result<usize> {
        let mut removed = 0;
        for table in Table::ALL.into_iter().rev() {
            let map = self.map(table.name())?;
            for place in map.keys()?.into_iter().map(|key| (table, key)) {
                if !wanted.contains_key(&place) {
                    map.remove(&place.1)?;
                    removed += 1;
                }
            }
        }
        Ok(removed)
    }

    /// Returns what the programs have counted since the last call.
    pub fn take_flows(&mut self) -> io::Result<SeenFlows> {
        let mut flows = Vec::new();
        self.map("seen")?
            .drain(|key, value| flows.extend(seen_flow(key, value)))?;
        let unseen = self.map("unseen")?.get(&[0; 4])?;
        let unseen = unseen.and_then(|value| word(&value, 0)).unwrap_or_default();
        let lost = unseen.saturating_sub(std::mem::replace(&mut self.unseen, unseen));
        Ok(SeenFlows { flows, lost })
    }
}

/// Reads `struct flow` and `struct totals`.
pub(super) fn seen_flow(key: &[u8], totals: &[u8]) -> Option<SeenFlow> {
    let &[high, low, protocol, opener, fault, is_dropped, is_probe] = key.get(32..39)? else {
        return None;
    };
    let faults = [
        None,
        Some(Fault::NoRule),
        Some(Fault::Spoofed),
        Some(Fault::Malformed),
        Some(Fault::NoConnection),
        Some(Fault::TableFull),
    ];
    Some(SeenFlow {
        endpoint: word(key, 0)?,
        member: word(key, 1).filter(|id| *id != 0),
        peer: parse_address(key.get(16..32)?)?,
        protocol,
        port: u16::from_be_bytes([high, low]),
        is_incoming: opener == 0,
        fault: *faults.get(usize::from(fault))?,
        is_dropped: is_dropped != 0,
        connections: word(totals, 0)?,
        received_bytes: word(totals, 1)?,
        sent_bytes: word(totals, 2)?,
        answered: word(totals, 3)?,
        refused: word(totals, 4)?,
        is_probe: is_probe != 0,
    })
}

/// Returns the entries of a row. An endpoint's depends on its link: see [`endpoint_entry`].
pub fn entries(filter: &PolicyFilter) -> Entries {
    let mut entries = Entries::new();
    match filter {
        PolicyFilter::Rules {
            id,
            subnets,
            groups,
        } => {
            for (subnet, ports) in subnets {
                let (key, who) = subnet_key(*id, *subnet);
                entries.insert((Table::Subnets, key), words([who]));
                add_grants(&mut entries, *id, who, ports);
            }
            for (group, ports) in groups {
                add_grants(&mut entries, *id, *group, ports);
            }
        }
        PolicyFilter::Member {
            network,
            address,
            id,
            group,
            proof,
        } => {
            let (mac, stamp) = match proof {
                Proof::None => ([0; 6], 0),
                Proof::Mac(mac) => (mac.0, 0),
                Proof::Stamp(stamp) => ([0; 6], *stamp),
            };
            let key = [&words([*network])[..], &sixteen_bytes(*address)].concat();
            let value = [&words([*id, *group])[..], &mac, &stamp.to_be_bytes()].concat();
            entries.insert((Table::Members, key), value);
        }
        PolicyFilter::Endpoint(_) => {}
    }
    entries
}

/// The key of `struct link`.
pub fn link_key(netns: NetnsCookie, index: u32) -> (Table, Vec<u8>) {
    (Table::Endpoints, words([netns, index.into()]))
}

pub fn endpoint_entry(endpoint: &FilteredEndpoint, netns: NetnsCookie, index: u32) -> Entries {
    let [incoming, outgoing] =
        [endpoint.incoming, endpoint.outgoing].map(Option::unwrap_or_default);
    let address = |i: usize| {
        let address = endpoint.addresses.get(i).copied();
        sixteen_bytes(address.unwrap_or(IpAddr::V6(Ipv6Addr::UNSPECIFIED)))
    };
    let value = [
        &words([endpoint.id, endpoint.network, incoming, outgoing])[..],
        &address(0),
        &address(1),
        &endpoint.mac.0,
        &endpoint.stamp.unwrap_or_default().to_be_bytes(),
        &[endpoint.mode as u8, endpoint.source_mode as u8],
        &[0; 6],
    ];
    [(link_key(netns, index), value.concat())].into()
}

/// Returns the key of `struct subnet`, and an id for the subnet.
fn subnet_key(rules: u64, subnet: IpNet) -> (Vec<u8>, u64) {
    let bits = 64 + 128 - u32::from(subnet.max_prefix_len() - subnet.prefix_len());
    let key = [
        &bits.to_ne_bytes()[..],
        &words([rules]),
        &sixteen_bytes(subnet.network()),
    ]
    .concat();
    let id = fnv::hash64(key.iter().copied());
    (key, id)
}

fn add_grants(entries: &mut Entries, rules: u64, who: u64, ports: &BTreeSet<Ports>) {
    let some_port = ports.iter().filter_map(|ports| match ports {
        Ports::Range(protocol, ..) => Some((16, (SOME_PORT | u32::from(*protocol)) << 16)),
        _ => None,
    });
    for (bits, start) in ports
        .iter()
        .flat_map(|ports| prefixes(*ports))
        .chain(some_port)
    {
        let key = [
            &(128 + bits).to_ne_bytes()[..],
            &words([rules, who]),
            &start.to_be_bytes(),
        ];
        entries.insert((Table::Grants, key.concat()), vec![1]);
    }
}

/// Covers ports with prefixes of the 32 bits of protocol and port. Returns their lengths and first values.
fn prefixes(ports: Ports) -> Vec<(u32, u32)> {
    let Ports::Range(protocol, first, last) = ports else {
        return vec![(0, 0)];
    };
    let mut next = u32::from(first);
    let end = u32::from(last) + 1;
    let mut prefixes = Vec::new();
    while next < end {
        let free = next.trailing_zeros().min((end - next).ilog2());
        prefixes.push((32 - free, u32::from(protocol) << 16 | next));
        next += 1 << free;
    }
    prefixes
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn prefixes_cover_a_range_and_nothing_else(a: u16, b: u16, port: u16, protocol in 5..8u8) {
            let ports = Ports::Range(6, a.min(b), a.max(b));
            for port in [port, a, b, a.wrapping_sub(1), b.wrapping_add(1)] {
                let value = u32::from(protocol) << 16 | u32::from(port);
                let covers = |(bits, start): &(u32, u32)| (value ^ start).leading_zeros() >= *bits;
                prop_assert_eq!(prefixes(ports).iter().any(covers), ports.contains(protocol, port));
            }
        }
    }
}
