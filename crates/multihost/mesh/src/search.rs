//! One container's search for its addresses: which host to ask next, and when to give up. No I/O, clock or randomness.
//!
//! Free addresses move while a search goes on: to a host that has refused already, or to this host for another container.
//! So the network is full only if all owners have refused in one round, and no address has changed hands in that round.
//! Each answer brings the owner's ring, which shows what it has passed on. It does not show that a container has stopped, so
//! a refusal means that each address was in use at some moment of the round.

use std::collections::BTreeSet;
use std::net::IpAddr;

use engine_types::{Error, Result};
use ipnet::IpNet;

use crate::address::HostId;
use crate::member::{Denied, Member, Wanted};
use crate::records::Records;
use crate::ring::Ring;

/// A round asks each owner once for each subnet.
const MAX_ROUNDS: u32 = 64;

pub struct Search {
    network: String,
    /// What the user has called the network.
    name: String,
    container: String,
    wanted: Vec<IpAddr>,
    rounds: u32,
    /// The network's rings at the beginning of this round.
    rings: Vec<Ring>,
    /// The hosts that this round has asked, and for which subnet.
    asked: BTreeSet<(HostId, usize)>,
    unreachable: BTreeSet<HostId>,
}

#[derive(Debug)]
pub enum Step {
    Found(Vec<IpNet>),
    /// Send [`crate::connection::Message::Give`], and learn the records of the answer.
    Ask(HostId, Wanted),
}

impl Search {
    pub fn new(network: &str, name: &str, container: &str, wanted: Vec<IpAddr>) -> Self {
        Self {
            network: network.into(),
            name: name.into(),
            container: container.into(),
            wanted,
            rounds: 0,
            rings: Vec::new(),
            asked: BTreeSet::new(),
            unreachable: BTreeSet::new(),
        }
    }

    /// The host is not asked again, because each attempt may take a timeout.
    pub fn note_unreachable(&mut self, host: HostId) {
        self.unreachable.insert(host);
    }

    pub fn step(&mut self, own: &mut Member) -> Result<Step> {
        let name = &self.name;
        let record = own.records().networks.get(&self.network);
        let Some(record) = record.filter(|record| !record.removed) else {
            return Err(Error::not_found(format!("network {name} not found")));
        };
        let rings = record.rings.clone();
        let wishes = match own.allocate(&self.network, &self.container, &self.wanted) {
            Ok(given) => return Ok(Step::Found(given)),
            Err(Denied::AskOthers(wishes)) => wishes,
            Err(Denied::InUse(ip)) => {
                return Err(Error::forbidden(format!("Address already in use: {ip}")));
            }
            Err(Denied::NotInNetwork(ip)) => {
                return Err(Error::invalid(format!(
                    "invalid address {ip}: it does not belong to any of network {name}'s subnets"
                )));
            }
        };
        if self.asked.is_empty() {
            self.rings = rings.clone();
        }
        let is_chosen = wishes.iter().any(|wish| wish.address.is_some());
        let mut owners = BTreeSet::new();
        for wish in wishes {
            for owner in own.owners(&wish) {
                let can_answer =
                    !own.records().is_removed(owner) && !self.unreachable.contains(&owner);
                if can_answer && self.asked.insert((owner, wish.subnet)) {
                    return Ok(Step::Ask(owner, wish));
                }
                owners.insert(owner);
            }
        }
        if rings == self.rings {
            return Err(self.refusal(own.records(), &owners, is_chosen));
        }
        self.rounds += 1;
        if self.rounds == MAX_ROUNDS {
            return Err(Error::unavailable(format!(
                "network {name}: its free addresses are taken faster than this host can ask for them"
            )));
        }
        self.asked.clear();
        self.step(own)
    }

    /// Says why none of the owners has given any address, or the one that the user has chosen.
    fn refusal(&self, records: &Records, owners: &BTreeSet<HostId>, is_chosen: bool) -> Error {
        let network = &self.name;
        let mut unreachable: Vec<&str> = (owners & &self.unreachable)
            .into_iter()
            .filter(|id| !records.is_removed(*id))
            .map(|id| records.hosts.get(&id).map_or("", |host| &host.name))
            .collect();
        unreachable.sort_unstable();
        if !unreachable.is_empty() {
            return Error::unavailable(format!(
                "network {network}: the free addresses belong to hosts that cannot be reached: {}. Remove those that are gone \
                 for good with `pontoon mesh rm`",
                unreachable.join(", ")
            ));
        }
        if owners.iter().any(|owner| records.is_removed(*owner)) {
            return Error::unavailable(format!(
                "network {network}: the free addresses belong to a removed host. They can be used a few seconds after all \
                 hosts of `pontoon mesh ls` are connected"
            ));
        }
        if is_chosen {
            return Error::forbidden(format!(
                "Address already in use on another host of network {network}"
            ));
        }
        Error::unavailable(format!(
            "could not find an available IP address on network {network}: all are in use"
        ))
    }
}
