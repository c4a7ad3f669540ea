//! What all hosts of a mesh know of each other, and of their networks.
//!
//! Hosts send each other whatever the other one does not have yet. Merging is the same in any order and does no harm when
//! repeated, so it does not matter who tells whom, or how often.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use cnm::SharedNetwork;
use serde::de::Error as _;
use serde::ser::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::Value;

use crate::address::HostId;
use crate::extensible::{UnknownFields, readable};
use crate::ring::Ring;
use crate::secret::PublicKey;

/// Only the host itself changes its record, except that others can remove it. Of two versions, the greater one is right.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default)]
pub struct Host {
    /// The mesh refuses this host for ever.
    pub removed: bool,
    /// Grows with each change.
    pub version: u64,
    /// When the daemon that wrote this record was started, in nanoseconds since 1970. Tells hosts apart that have the same id.
    pub started: u64,
    /// The daemon whose record this one replaces, if another one had written it.
    pub replaces: u64,
    /// Host name, for users.
    pub name: String,
    /// Last 16 bits of its address in the mesh.
    pub number: u16,
    /// Where its tunnel may be reached.
    pub endpoints: BTreeSet<SocketAddr>,
    /// Records that 0.2.0 or earlier has stored have none. New fields go last, so that all releases choose the same of two records.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub public_key: Option<PublicKey>,
    /// Records that 0.4.0 or earlier has stored have none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tunnel: Option<Tunnel>,
    #[serde(flatten)]
    pub unknown: UnknownFields,
}

/// How other hosts can reach a host's tunnel.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default)]
pub struct Tunnel {
    /// The same as [`Host::started`]. Otherwise 0.6.0 takes the host for one of an earlier protocol.
    pub started: u64,
    /// The host has no NAT, or one that forwards its port.
    pub is_open: bool,
    /// An address at which another host has connected to it, a public one if possible.
    pub dialled_at: Option<IpAddr>,
    #[serde(flatten)]
    pub unknown: UnknownFields,
}

#[derive(Clone, Debug, PartialEq)]
pub struct Network {
    pub network: SharedNetwork,
    /// One for each subnet.
    pub rings: Vec<Ring>,
    /// The network has been removed; its record stays, so that no host brings it back.
    pub removed: bool,
    /// The record as it arrived, if it has fields that this release does not know, at any depth.
    pub original: Option<String>,
}

#[derive(Serialize, Deserialize)]
struct KnownFields {
    network: SharedNetwork,
    rings: Vec<Ring>,
    removed: bool,
}

impl Serialize for Network {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let known = KnownFields {
            network: self.network.clone(),
            rings: self.rings.clone(),
            removed: self.removed,
        };
        let Some(original) = &self.original else {
            return known.serialize(serializer);
        };
        let known = serde_json::to_vec(&known).map_err(S::Error::custom)?;
        let all = disk::json::keep_unknown::<KnownFields>(known, original.as_bytes());
        let all: Value = serde_json::from_slice(&all).map_err(S::Error::custom)?;
        all.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Network {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let all = Value::deserialize(deserializer)?;
        let known = KnownFields::deserialize(&all).map_err(D::Error::custom)?;
        let is_known = serde_json::to_value(&known).is_ok_and(|known| known == all);
        Ok(Self {
            network: known.network,
            rings: known.rings,
            removed: known.removed,
            original: (!is_known).then(|| all.to_string()),
        })
    }
}

/// Everything that hosts tell each other.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Records {
    #[serde(deserialize_with = "readable")]
    pub hosts: BTreeMap<HostId, Host>,
    /// By network id.
    #[serde(deserialize_with = "readable")]
    pub networks: BTreeMap<String, Network>,
}

impl Records {
    pub fn merge(&mut self, news: Records) {
        for (id, theirs) in news.hosts {
            let ours = self.hosts.entry(id).or_default();
            *ours = theirs.max(std::mem::take(ours));
        }
        for (id, theirs) in news.networks {
            match self.networks.get_mut(&id) {
                Some(ours) if ours.removed => {}
                Some(ours) if !theirs.removed => {
                    let pairs = ours.rings.iter_mut().zip(&theirs.rings);
                    pairs.for_each(|(ours, theirs)| ours.merge(theirs));
                    // Ours may have come through a host that drops unknown fields.
                    ours.original = theirs.original.or(ours.original.take());
                }
                _ => drop(self.networks.insert(id, theirs)),
            }
        }
    }

    /// The records that differ from those that another host has. Settings of a network never change, but an older host may not
    /// know all of them.
    pub fn unknown_to(&self, other: &Records) -> Records {
        let hosts = self.hosts.iter();
        let hosts = hosts.filter(|(id, host)| other.hosts.get(id) != Some(host));
        let is_known = |(id, ours): &(&String, &Network)| {
            let theirs = other.networks.get(*id);
            theirs.is_some_and(|theirs| match ours.removed {
                true => theirs.removed,
                false => !theirs.removed && theirs.rings == ours.rings,
            })
        };
        let networks = self.networks.iter().filter(|record| !is_known(record));
        Records {
            hosts: hosts.map(|(id, host)| (*id, host.clone())).collect(),
            networks: networks.map(|(id, n)| (id.clone(), n.clone())).collect(),
        }
    }

    /// Whether these records have nothing new but later versions of other hosts than `own`.
    pub fn is_only_later_than(&self, former: &Records, own: HostId) -> bool {
        let news = self.unknown_to(former);
        let is_only_later = |(id, mut host): (HostId, Host)| {
            former.hosts.get(&id).is_some_and(|former| {
                host.version = former.version;
                id != own && host == *former
            })
        };
        news.networks.is_empty() && news.hosts.into_iter().all(is_only_later)
    }

    pub fn is_empty(&self) -> bool {
        self.hosts.is_empty() && self.networks.is_empty()
    }

    /// Hosts that have not been removed.
    pub fn members(&self) -> impl Iterator<Item = (HostId, &Host)> {
        let members = self.hosts.iter().filter(|(_, host)| !host.removed);
        members.map(|(id, host)| (*id, host))
    }

    pub fn is_removed(&self, host: HostId) -> bool {
        self.hosts.get(&host).is_some_and(|host| host.removed)
    }

    /// Networks that have not been removed, by id.
    pub fn live_networks(&self) -> impl Iterator<Item = (&str, &Network)> {
        let live = self.networks.iter().filter(|(_, network)| !network.removed);
        live.map(|(id, network)| (id.as_str(), network))
    }

    /// The name by which users find a network. Two hosts that were separated may have created networks with the same name: the
    /// older one keeps it, and the other one has the beginning of its id behind its name.
    pub fn network_name(&self, id: &str) -> String {
        let Some(own) = self.networks.get(id).map(|own| &own.network) else {
            return String::new();
        };
        let same_name = self.live_networks().map(|(_, other)| &other.network);
        let mut same_name = same_name.filter(|other| other.name == own.name);
        match same_name.any(|other| (&other.created, &other.id) < (&own.created, &own.id)) {
            true => format!("{}-{:.8}", own.name, own.id),
            false => own.name.clone(),
        }
    }

    /// Finds a network by its name, its id, or a unique beginning of its id.
    pub fn find_network(&self, term: &str) -> Option<&Network> {
        let by_name = || {
            let mut all = self.live_networks();
            all.find(|(id, _)| self.network_name(id) == term)
        };
        let by_prefix = || {
            let mut all = self.live_networks().filter(|(id, _)| id.starts_with(term));
            all.next()
                .filter(|_| all.next().is_none() && !term.is_empty())
        };
        let exact = self.networks.get(term).filter(|network| !network.removed);
        exact.or_else(|| by_name().or_else(by_prefix).map(|(_, network)| network))
    }
}
