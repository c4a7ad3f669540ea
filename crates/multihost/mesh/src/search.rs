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
    /// The name or id that the user gave, which errors repeat.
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

    pub fn step(&mut self, own: &mut Member, connected: &BTreeSet<HostId>) -> Result<Step> {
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
        for wish in &wishes {
            for owner in own.owners(wish) {
                if self.can_ask(own, connected, owner) && self.asked.insert((owner, wish.subnet)) {
                    return Ok(Step::Ask(owner, wish.clone()));
                }
            }
        }
        if rings == self.rings {
            return Err(self.refusal(own, connected, &wishes));
        }
        self.rounds += 1;
        if self.rounds == MAX_ROUNDS {
            return Err(Error::unavailable(format!(
                "network {name}: its free addresses are taken faster than this host can ask for them"
            )));
        }
        self.asked.clear();
        self.step(own, connected)
    }

    fn can_ask(&self, own: &Member, connected: &BTreeSet<HostId>, host: HostId) -> bool {
        let is_removed = own.records().is_removed(host);
        connected.contains(&host) && !is_removed && !self.unreachable.contains(&host)
    }

    /// Says why none of the owners has fulfilled a wish.
    fn refusal(&self, own: &Member, connected: &BTreeSet<HostId>, wishes: &[Wanted]) -> Error {
        let network = &self.name;
        let records = own.records();
        let is_chosen = wishes.iter().any(|wish| wish.address.is_some());
        let subject = match is_chosen {
            true => "the chosen address belongs",
            false => "the remaining addresses belong",
        };
        let owners = BTreeSet::from_iter(wishes.iter().flat_map(|wish| own.owners(wish)));
        let is_silent = |id: &HostId| {
            *id != own.id() && !records.is_removed(*id) && !self.can_ask(own, connected, *id)
        };
        let silent = Vec::from_iter(owners.iter().copied().filter(is_silent));
        if !silent.is_empty() {
            return Error::unavailable(format!(
                "network {network}: the free addresses belong to hosts that cannot be reached: {}. Remove those that are gone \
                 for good with `pontoon mesh rm`, and run `pontoon doctor` on the others",
                names(records, &silent)
            ));
        }
        if owners.iter().any(|owner| records.is_removed(*owner)) {
            let silent = Vec::from_iter(records.hosts.keys().copied().filter(is_silent));
            let advice = match silent.is_empty() {
                true => "Try again in a few seconds".into(),
                false => format!(
                    "These hosts have to answer first: {}",
                    names(records, &silent)
                ),
            };
            return Error::unavailable(format!(
                "network {network}: {subject} to a removed host. {advice}"
            ));
        }
        if is_chosen {
            return Error::forbidden(format!(
                "Address already in use on another host of network {network}"
            ));
        }
        let record = records.networks.get(&self.network);
        let subnets = wishes
            .iter()
            .filter_map(|wish| Some(record?.network.subnets.get(wish.subnet)?.subnet.to_string()));
        Error::unavailable(format!(
            "could not find an available IP address on network {network}: all are in use in {}",
            Vec::from_iter(subnets).join(", ")
        ))
    }
}

fn names(records: &Records, hosts: &[HostId]) -> String {
    let known = hosts.iter().filter_map(|id| records.hosts.get(id));
    let mut names = Vec::from_iter(known.map(|host| host.name.as_str()));
    names.sort_unstable();
    names.join(", ")
}
