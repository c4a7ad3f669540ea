//! Hosts that are separated, killed, restarted, added and removed at random, from a seed. No two containers ever have the same
//! address, and once all is well again, no address is lost.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use cnm::{SharedNetwork, Subnet};
use ipnet::IpNet;
use rand::rngs::StdRng;
use rand::seq::IteratorRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use crate::address::HostId;
use crate::member::{Denied, Member, Wanted};
use crate::records::Records;

struct Simulation {
    random: StdRng,
    hosts: BTreeMap<HostId, Node>,
    /// Hosts that somebody has removed. The others do not talk to them.
    removed: BTreeSet<HostId>,
    created: u64,
}

struct Node {
    member: Member,
    /// Hosts with the same number reach each other.
    side: u8,
    containers: BTreeMap<(String, String), Vec<IpNet>>,
    is_taking_over: bool,
}

impl Simulation {
    fn new(seed: u64) -> Self {
        let mut simulation = Self {
            random: StdRng::seed_from_u64(seed),
            hosts: BTreeMap::new(),
            removed: BTreeSet::new(),
            created: 0,
        };
        (0..4).for_each(|_| simulation.add_host());
        simulation
    }

    fn any_host(&mut self) -> HostId {
        *self.hosts.keys().choose(&mut self.random).unwrap()
    }

    fn chance(&mut self, percent: u8) -> bool {
        self.random.random_range(0..100) < percent
    }

    fn member(&mut self, id: HostId) -> &mut Member {
        &mut self.hosts.get_mut(&id).unwrap().member
    }

    fn reaches(&self, from: HostId, to: HostId) -> bool {
        let side = |id| self.hosts.get(&id).map(|host| host.side);
        let refused = |by: HostId, id| self.hosts[&by].member.records().is_removed(id);
        side(to).is_some() && side(from) == side(to) && !refused(from, to) && !refused(to, from)
    }

    fn add_host(&mut self) {
        let id = HostId(self.random.random());
        let mut member = Member::new(id, Records::default());
        let number = self.random.random_range(1..8);
        member.describe(|own| own.number = number);
        let node = Node {
            member,
            side: 0,
            containers: BTreeMap::new(),
            is_taking_over: false,
        };
        self.hosts.insert(id, node);
    }

    /// One host tells another what it knows.
    fn tell(&mut self, from: HostId, to: HostId) {
        if from != to && self.reaches(from, to) {
            let news = self.hosts[&from].member.records().clone();
            let spare = self.random.random();
            self.member(to).merge(news, spare);
        }
    }

    fn create_network(&mut self, creator: HostId) {
        self.created += 1;
        let id = format!("{:08x}", self.random.random::<u32>());
        let members: Vec<HostId> = self.hosts[&creator]
            .member
            .records()
            .members()
            .map(|(id, _)| id)
            .collect();
        let hosts: Vec<HostId> = members
            .into_iter()
            .filter(|id| *id == creator || self.reaches(creator, *id))
            .collect();
        let network = SharedNetwork {
            name: "net".into(),
            created: format!("{:04}", self.created),
            subnets: vec![Subnet {
                subnet: "10.1.0.0/27".parse().unwrap(),
                gateway: "10.1.0.1".parse().ok(),
                vni: 1,
            }],
            id,
            ..SharedNetwork::default()
        };
        self.member(creator).add_network(network, &hosts);
    }

    fn start_any_container(&mut self, host: HostId) {
        let networks = self.hosts[&host].member.records().live_networks();
        let network = networks
            .map(|(id, _)| id.to_owned())
            .choose(&mut self.random);
        if let Some(network) = network {
            self.start_container(host, &network, true);
        }
    }

    fn start_container(&mut self, host: HostId, network: &str, lossy: bool) -> bool {
        self.created += 1;
        let container = format!("c{}", self.created);
        let wanted = match lossy && self.chance(20) {
            true => vec![IpAddr::from([10, 1, 0, self.random.random_range(2..31)])],
            false => Vec::new(),
        };
        for _ in 0..3 {
            match self.member(host).allocate(network, &container, &wanted) {
                Ok(addresses) => {
                    let containers = &mut self.hosts.get_mut(&host).unwrap().containers;
                    containers.insert((network.to_owned(), container), addresses);
                    return true;
                }
                Err(Denied::AskOthers(wishes)) => {
                    if !wishes.iter().any(|wish| self.ask(host, wish, lossy)) {
                        return false;
                    }
                }
                Err(_) => return false,
            }
        }
        false
    }

    fn ask(&mut self, host: HostId, wish: &Wanted, lossy: bool) -> bool {
        for owner in self.hosts[&host].member.owners(wish) {
            if !self.reaches(host, owner) {
                continue;
            }
            self.tell(host, owner);
            let given = self.member(owner).give(wish, host);
            // The answer may be lost: then the new owner hears of its addresses later.
            if !(lossy && self.chance(20)) {
                self.tell(owner, host);
                if given {
                    return true;
                }
            }
        }
        false
    }

    fn take_over(&mut self, host: HostId, lossy: bool) {
        let node = self.hosts.get_mut(&host).unwrap();
        if node.is_taking_over || !node.member.has_abandoned() {
            return;
        }
        node.is_taking_over = true;
        node.member.begin_takeover();
        let mut agreed = BTreeSet::new();
        let members = self.hosts[&host].member.records().members();
        let others: Vec<_> = members.map(|(id, _)| id).filter(|id| *id != host).collect();
        for other in others {
            if !self.reaches(host, other) || (lossy && self.chance(10)) {
                break;
            }
            self.tell(host, other);
            if self.hosts[&other].member.agree() {
                self.tell(other, host);
                agreed.insert(other);
            }
            // Others go on meanwhile, and may try the same.
            if lossy && self.chance(10) {
                let rival = self.any_host();
                self.take_over(rival, true);
            } else if lossy {
                self.step_without_takeover();
            }
        }
        // A reboot ends the attempt.
        let node = self.hosts.get_mut(&host).unwrap();
        if std::mem::take(&mut node.is_taking_over) {
            node.member.end_takeover(&agreed);
        }
    }

    fn step(&mut self) {
        match self.random.random_range(0..20) {
            0 => {
                let host = self.any_host();
                self.take_over(host, true);
            }
            1 if self.created < 400 => {
                let host = self.any_host();
                self.create_network(host);
            }
            2 => {
                for host in self.hosts.values_mut() {
                    host.side = self.random.random_range(0..3) / 2;
                }
            }
            3 if self.hosts.len() > 3 && self.chance(20) => {
                let dead = self.any_host();
                self.hosts.remove(&dead);
                let by = self.any_host();
                self.member(by).remove_host(dead);
                self.removed.insert(dead);
            }
            4 if self.hosts.len() < 7 && self.chance(20) => self.add_host(),
            // A host that is separated, not dead, is removed: it is cut off until it starts anew.
            5 if self.hosts.len() > 3 && self.chance(5) => {
                let (by, other) = (self.any_host(), self.any_host());
                if by != other && self.member(by).remove_host(other) {
                    self.removed.insert(other);
                }
            }
            _ => self.step_without_takeover(),
        }
    }

    fn step_without_takeover(&mut self) {
        let host = self.any_host();
        match self.random.random_range(0..10) {
            0..4 => {
                let other = self.any_host();
                self.tell(host, other);
            }
            4..7 => self.start_any_container(host),
            7 | 8 => {
                let node = self.hosts.get_mut(&host).unwrap();
                if let Some((network, container)) =
                    node.containers.keys().choose(&mut self.random).cloned()
                {
                    node.member.release(&network, &container);
                    node.containers.remove(&(network, container));
                }
            }
            // The host is rebooted: its containers are gone, its records are not.
            _ => {
                let node = self.hosts.get_mut(&host).unwrap();
                node.containers.clear();
                node.is_taking_over = false;
                node.member = Member::new(host, node.member.records().clone());
            }
        }
    }

    fn check(&self, seed: u64) {
        let mut seen = BTreeMap::new();
        for (id, host) in self
            .hosts
            .iter()
            .filter(|(id, _)| !self.removed.contains(id))
        {
            for ((network, container), addresses) in &host.containers {
                for address in addresses {
                    let other = seen.insert((network, address), (id, container));
                    assert_eq!(
                        other, None,
                        "seed {seed}: {address} on {network} twice: {id} {container}"
                    );
                }
            }
        }
    }

    /// Ends all faults, and removes the hosts that are gone.
    fn settle(&mut self) {
        for id in std::mem::take(&mut self.removed) {
            self.hosts.remove(&id);
        }
        self.hosts.values_mut().for_each(|host| host.side = 0);
        let ids: Vec<HostId> = self.hosts.keys().copied().collect();
        for _ in 0..if ids.is_empty() { 0 } else { 3 } {
            for from in &ids {
                ids.iter().for_each(|to| self.tell(*from, *to));
            }
            let members = self.hosts[&ids[0]].member.records().members();
            let gone: Vec<_> = members
                .map(|(id, _)| id)
                .filter(|id| !ids.contains(id))
                .collect();
            for id in gone {
                self.member(ids[0]).remove_host(id);
            }
            self.take_over(ids[0], false);
        }
    }
}

#[test]
fn no_address_is_given_out_twice_and_none_is_lost() {
    for seed in 0..30 {
        let mut simulation = Simulation::new(seed);
        for _ in 0..400 {
            simulation.step();
            simulation.check(seed);
        }
        simulation.settle();
        // All may have removed each other.
        let Some(first) = simulation.hosts.values().next() else {
            continue;
        };
        let first = first.member.records().clone();
        for host in simulation.hosts.values() {
            assert_eq!(
                *host.member.records(),
                first,
                "seed {seed}: the hosts disagree"
            );
        }
        let numbers: BTreeSet<u16> = first.members().map(|(_, host)| host.number).collect();
        assert_eq!(
            numbers.len(),
            first.members().count(),
            "seed {seed}: two hosts have the same number"
        );
        for (network, _) in first.live_networks() {
            for host in simulation.hosts.keys().copied().collect::<Vec<_>>() {
                while simulation.start_container(host, network, false) {}
            }
            simulation.check(seed);
            let containers = simulation.hosts.values();
            let containers = containers.flat_map(|host| host.containers.keys());
            let used = containers.filter(|(on, _)| on == network).count();
            assert_eq!(used, 29, "seed {seed}: network {network}");
        }
    }
}
