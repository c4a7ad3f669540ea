//! The policy filter: programs on a container's link that decide which packets pass, and count
//! them.
//!
//! The caller chooses all ids. None is 0, and no two things have the same one.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::IpAddr;

use ipnet::IpNet;
use packet_types::{Mac, Ports};

use super::ns::Ns;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum PolicyFilter {
    /// Rules that an endpoint refers to by their id.
    ///
    /// Under an endpoint's id, the subnets are further addresses that it may send from. Under a network's id, they are on its link.
    Rules {
        id: u64,
        /// Only the most specific subnet of an address counts.
        subnets: BTreeMap<IpNet, BTreeSet<Ports>>,
        groups: BTreeMap<u64, BTreeSet<Ports>>,
    },
    /// The owner of an address, on whichever host.
    Member {
        network: u64,
        address: IpAddr,
        /// For a service's address, which its tasks may send from, this is the id of its group.
        id: u64,
        /// Members that rules do not tell apart have the same group; 0 if nothing is known of this one.
        group: u64,
        proof: Proof,
    },
    /// The filter of a link. It may be declared before the link, and is then attached before the
    /// link goes up.
    Endpoint(FilteredEndpoint),
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct FilteredEndpoint {
    /// The outer end of the container's veth pair.
    pub ns: Ns,
    pub link: String,
    /// The namespace whose sockets show the connections that are older than the filter.
    pub container: Option<Ns>,
    pub id: u64,
    pub network: u64,
    pub mac: Mac,
    /// At most one of each family.
    pub addresses: Vec<IpAddr>,
    /// Its service's addresses. The container translates them without conntrack, and marks the
    /// sockets of such connections.
    pub virtual_ips: Vec<IpAddr>,
    /// Written into its packets, as the [`Proof`] of who sends them.
    pub stamp: Option<u16>,
    /// Rules for connections to it and from it; `None` allows all.
    pub incoming: Option<u64>,
    pub outgoing: Option<u64>,
    /// For packets that its rules do not allow.
    pub mode: FilterMode,
    /// For packets that it sends from others' addresses.
    pub source_mode: FilterMode,
}

/// What a packet needs besides its source address to get the rights of a member's group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Proof {
    None,
    Mac(Mac),
    /// Not 0.
    Stamp(u16),
}

/// What becomes of a packet that fails a check.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum FilterMode {
    /// There is no check.
    #[default]
    Off = 0,
    /// It is reported, and passes.
    Audit = 1,
    Enforce = 2,
}

/// The variants are in the order in which they are added.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum FilterKey {
    Rules(u64),
    Member(u64, IpAddr),
    Endpoint(Ns, String),
}

impl PolicyFilter {
    pub(super) fn key(&self) -> FilterKey {
        match self {
            Self::Rules { id, .. } => FilterKey::Rules(*id),
            Self::Member {
                network, address, ..
            } => FilterKey::Member(*network, *address),
            Self::Endpoint(endpoint) => {
                FilterKey::Endpoint(endpoint.ns.clone(), endpoint.link.clone())
            }
        }
    }
}

/// Drift reports show this text to users and their scripts, so it keeps the word "guard".
impl fmt::Display for PolicyFilter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Rules { id, .. } => write!(f, "guard rules {id:016x}"),
            Self::Member { address, .. } => write!(f, "guard member {address}"),
            Self::Endpoint(endpoint) => {
                write!(f, "guard of dev {} in netns {}", endpoint.link, endpoint.ns)
            }
        }
    }
}
