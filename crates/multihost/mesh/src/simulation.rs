//! Hosts that are separated, killed, restarted, added and removed at random, from a seed. No two containers ever have the same
//! address, and once all is well again, no address is lost.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use cnm::{SharedNetwork, Subnet};
use engine_types::Result;
use ipnet::IpNet;
use rand::rngs::StdRng;
use rand::seq::IteratorRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use crate::address::HostId;
use crate::member::{Member, Wanted};
use crate::records::Records;
use crate::search::{Search, Step};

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

    fn create_network(&mut self, creator: HostId, subnets: u8) {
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
        let subnet = |number: u8| Subnet {
            subnet: IpNet::new([10, 1, number, 0].into(), 27).unwrap(),
            gateway: Some([10, 1, number, 1].into()),
            vni: 1 + u32::from(number),
        };
        let network = SharedNetwork {
            name: "net".into(),
            created: format!("{:04}", self.created),
            subnets: (0..subnets).map(subnet).collect(),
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
        let wanted = match lossy && self.chance(20) {
            true => vec![IpAddr::from([10, 1, 0, self.random.random_range(2..31)])],
            false => Vec::new(),
        };
        self.search(host, network, wanted, lossy).is_ok()
    }

    fn search(
        &mut self,
        host: HostId,
        network: &str,
        wanted: Vec<IpAddr>,
        lossy: bool,
    ) -> Result<()> {
        self.created += 1;
        let container = format!("c{}", self.created);
        let mut search = Search::new(network, "net", &container, wanted);
        loop {
            match self.search_step(host, &mut search)? {
                Step::Found(addresses) => {
                    let containers = &mut self.hosts.get_mut(&host).unwrap().containers;
                    containers.insert((network.to_owned(), container), addresses);
                    return Ok(());
                }
                Step::Ask(owner, wish) => {
                    if !self.ask(host, owner, &wish, lossy) {
                        search.note_unreachable(owner);
                    }
                }
            }
        }
    }

    fn search_step(&mut self, host: HostId, search: &mut Search) -> Result<Step> {
        let all = self.hosts.keys().copied();
        let connected = all.filter(|other| self.reaches(host, *other)).collect();
        search.step(self.member(host), &connected)
    }

    /// Returns whether the owner has answered.
    fn ask(&mut self, host: HostId, owner: HostId, wish: &Wanted, lossy: bool) -> bool {
        self.tell(host, owner);
        self.member(owner).give(wish, host);
        // The answer may be lost: then the new owner hears of its addresses later.
        if lossy && self.chance(20) {
            return false;
        }
        self.tell(owner, host);
        true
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
                self.create_network(host, 1);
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

/// Four hosts that share a network with 29 addresses in each subnet.
fn with_network(seed: u64, subnets: u8) -> (Simulation, Vec<HostId>, String) {
    let mut simulation = Simulation::new(seed);
    simulation.settle();
    let hosts: Vec<HostId> = simulation.hosts.keys().copied().collect();
    simulation.create_network(hosts[0], subnets);
    simulation.settle();
    let networks = &simulation.member(hosts[0]).records().networks;
    let network = networks.keys().next().unwrap().clone();
    (simulation, hosts, network)
}

#[test]
fn searches_at_the_same_time_find_the_last_addresses() {
    for seed in 0..100 {
        let (mut simulation, hosts, network) = with_network(seed, 1);
        let mut searches = Vec::new();
        // Either users choose all addresses, or none.
        for number in 2..31 {
            let wanted = (seed % 2 == 0).then_some(IpAddr::from([10, 1, 0, number]));
            let search = Search::new(
                &network,
                "net",
                &format!("s{number}"),
                Vec::from_iter(wanted),
            );
            let host = hosts[simulation.random.random_range(0..2)];
            searches.push((host, search, None));
        }
        let mut found = BTreeSet::new();
        while !searches.is_empty() {
            let index = simulation.random.random_range(0..searches.len());
            let (host, search, question) = &mut searches[index];
            if let Some((owner, wish)) = question.take() {
                assert!(simulation.ask(*host, owner, &wish, false));
                continue;
            }
            match simulation.search_step(*host, search) {
                Ok(Step::Ask(owner, wish)) => *question = Some((owner, wish)),
                Ok(Step::Found(addresses)) => {
                    found.extend(addresses);
                    searches.swap_remove(index);
                }
                Err(error) => panic!("seed {seed}: {error}"),
            }
            // A host without a free address asks for a share.
            let other = simulation.any_host();
            for wish in simulation.member(other).shortages() {
                let owner = simulation.member(other).owners(&wish)[0];
                simulation.ask(other, owner, &wish, false);
            }
        }
        assert_eq!(found.len(), 29, "seed {seed}");
        let full = simulation.search(hosts[3], &network, Vec::new(), false);
        assert!(full.unwrap_err().message.ends_with("in use in 10.1.0.0/27"));
    }
}

#[test]
fn refusal_says_who_has_the_free_addresses() {
    let (mut simulation, hosts, network) = with_network(0, 1);
    let refusal = |simulation: &mut Simulation, wanted: &[IpAddr]| {
        let mut results =
            (0..30).map(|_| simulation.search(hosts[1], &network, wanted.to_vec(), false));
        results.find_map(Result::err).unwrap().message
    };
    // The first host owns the first addresses.
    let chosen = [IpAddr::from([10, 1, 0, 2])];
    simulation
        .member(hosts[0])
        .describe(|own| own.name = "first".into());
    simulation
        .member(hosts[2])
        .describe(|own| own.name = "third".into());
    simulation.settle();
    simulation.hosts.remove(&hosts[0]);
    for wanted in [&chosen[..], &[]] {
        let message = refusal(&mut simulation, wanted);
        assert!(message.contains("cannot be reached: first."), "{message}");
    }
    simulation.member(hosts[1]).remove_host(hosts[0]);
    for wanted in [&chosen[..], &[]] {
        let message = refusal(&mut simulation, wanted);
        assert!(
            message.contains("to a removed host. Try again"),
            "{message}"
        );
    }
    simulation.hosts.get_mut(&hosts[2]).unwrap().side = 1;
    assert!(refusal(&mut simulation, &chosen).ends_with("answer first: third"));
    simulation.settle();
    simulation
        .search(hosts[2], &network, chosen.to_vec(), false)
        .unwrap();
    assert!(refusal(&mut simulation, &chosen).contains("in use on another host"));
    assert!(refusal(&mut simulation, &[]).ends_with("in use in 10.1.0.0/27"));
    simulation.member(hosts[1]).remove_network(&network);
    assert_eq!(refusal(&mut simulation, &[]), "network net not found");
}

#[test]
fn only_addresses_in_the_subnet_count_for_an_owner() {
    let (mut simulation, hosts, network) = with_network(0, 1);
    let wish = Wanted {
        network,
        subnet: 0,
        address: None,
    };
    // The first host also owns all that is beyond the subnet.
    simulation.ask(hosts[3], hosts[0], &wish, false);
    let owners = simulation.member(hosts[3]).owners(&wish);
    assert_eq!(owners, [hosts[1], hosts[2], hosts[0]]);
}

#[test]
fn owners_are_asked_for_each_subnet() {
    let (mut simulation, hosts, network) = with_network(0, 2);
    for _ in 0..2 * 29 {
        assert!(simulation.start_container(hosts[1], &network, false));
    }
}

#[test]
fn search_ends_although_addresses_keep_moving() {
    let (mut simulation, hosts, network) = with_network(0, 1);
    while simulation.start_container(hosts[0], &network, false) {}
    let mut search = Search::new(&network, "net", "last", Vec::new());
    // An address beyond the subnet is of no use to the search.
    let mut records = simulation.member(hosts[0]).records().clone();
    let error = (0..1000).find_map(|_| {
        let rings = &mut records.networks.get_mut(&network).unwrap().rings;
        rings[0].transfer(&(99..=99), hosts[0]);
        simulation.member(hosts[1]).merge(records.clone(), 1);
        simulation.search_step(hosts[1], &mut search).err()
    });
    assert!(error.unwrap().message.contains("taken faster"));
}
