//! Simulates a whole swarm from one seed: managers with their Raft logs and disks, the leader's work, agents, a client, and a network
//! that loses and delays messages.
//!
//! ```text
//!   client ──► managers: Raft, and on the leader dispatcher and reconciler ◄──► agents: containers
//!                 └── disks that forget what was not synced when the power is cut
//! ```
//!
//! Faults come for two minutes, then none. Afterwards everything that was acknowledged has to be there, all managers have to have the
//! same objects, and the containers have to be the wanted ones. At no time may two containers have one address.
//!
//! `SWARM_SEEDS=5000` runs that many seeds, `SWARM_SEED=17` only this one, and prints what happens.

mod agent;
mod client;
mod leader;
mod manager;
mod message;
mod network;

use std::collections::BTreeMap;
use std::time::Duration;

use raft_store::{MemberChange, State};
use rand::{RngExt, SeedableRng, rngs::StdRng};
use swarm_wire::pb;
use swarm_wire::pb::node_status;

use self::agent::Agent;
use self::client::Client;
use self::manager::Manager;
use self::message::Message;
use self::network::{Event, Host, Network};
use super::reconciler::sim;
use crate::ext::NodeExt;

const FAULTS: Duration = Duration::from_secs(120);
const RECOVERY: Duration = Duration::from_secs(900);

/// Seeds that have found a mistake.
const FAILED_ONCE: [u64; 3] = [113, 530, 1007];

struct World {
    network: Network,
    managers: Vec<Manager>,
    agents: Vec<Agent>,
    client: Client,
    first_agent: Host,
    /// Number of managers that were added, for their Raft ids.
    joined: u64,
}

impl World {
    fn new(seed: u64, print: bool) -> Self {
        let mut rng = StdRng::seed_from_u64(seed);
        let managers = [1, 3, 3, 5][rng.random_range(0..4)];
        let agents = rng.random_range(2..6);
        let client = managers + agents;
        let mut world = Self {
            network: Network::new(rng, client + 1),
            managers: vec![Manager::first(member(0, 1), seed)],
            agents: (managers..client).map(Agent::new).collect(),
            client: Client::new(client, managers),
            first_agent: managers,
            joined: 1,
        };
        world.network.print = print;
        world.managers[0].run(&mut world.network, |replica| replica.campaign());
        world.managers[0].create_cluster(&mut world.network, world.agents.iter().map(|a| &a.id));
        world.network.wake(0, Duration::ZERO);
        for host in 1..managers {
            world.joined += 1;
            let member = member(host, world.joined);
            let change = MemberChange::Add(member.clone());
            let mut added = false;
            while !added {
                world.run(Duration::from_secs(1));
                world.managers[0].run(&mut world.network, |replica| {
                    added = replica.change_members(u64::MAX, &change).is_ok();
                });
            }
            world.run(Duration::from_secs(1));
            let members = world.managers[0].raft.status().members.into_values();
            let joined = pb::JoinResponse {
                raft_id: member.raft_id,
                members: members.collect(),
                removed_members: Vec::new(),
                ..Default::default()
            };
            let manager = Manager::joined(joined, seed);
            world.managers.push(manager);
            world.network.wake(host, Duration::ZERO);
        }
        for host in managers..=client {
            world.network.wake(host, Duration::ZERO);
        }
        world
    }

    fn run(&mut self, time: Duration) {
        let end = self.network.now + time;
        while let Some(event) = self.network.next(end) {
            match event {
                Event::Wake(host) => self.wake(host),
                Event::Deliver { from, to, message } => self.deliver(from, to, message),
                Event::Lost { from, to, snapshot } => {
                    self.managers[from].report(&mut self.network, to, snapshot, false);
                }
            }
        }
    }

    fn wake(&mut self, host: Host) {
        let network = &mut self.network;
        if let Some(manager) = self.managers.get_mut(host) {
            manager.tick(network);
            network.wake(host, Duration::from_secs(1));
        } else if host == self.client.host {
            self.client.wake(network);
            network.wake(host, Duration::from_millis(500));
        } else {
            let agent = host - self.first_agent;
            self.agents[agent].wake(network, self.managers.len());
            check_addresses(&self.agents);
            let pause = network.rng.random_range(200..800);
            network.wake(host, Duration::from_millis(pause));
        }
    }

    fn deliver(&mut self, from: Host, to: Host, message: Message) {
        let network = &mut self.network;
        if to < self.first_agent {
            let Some(manager) = self.managers.get_mut(to) else {
                // It has not started yet.
                return;
            };
            let snapshot = match &message {
                Message::Raft(message) if message.is_snapshot => Some(message.to),
                _ => None,
            };
            manager.receive(network, from, message);
            if let Some(raft_id) = snapshot {
                self.managers[from].report(network, raft_id, true, true);
            }
        } else if to == self.client.host {
            self.client.receive(message);
        } else {
            let agent = to - self.first_agent;
            self.agents[agent].receive(network, from, message);
        }
    }

    /// One random fault, or the end of one.
    fn fault(&mut self) {
        let network = &mut self.network;
        let manager = network.rng.random_range(0..self.managers.len());
        let agent = network.rng.random_range(0..self.agents.len());
        let now = network.now;
        let fault = network.rng.random_range(0..10);
        network.log(|| format!("fault {fault} manager {manager} agent {agent}"));
        match fault {
            0..=2 => {
                let seconds = network.rng.random_range(0..40);
                self.managers[manager].cut_power(now + Duration::from_secs(seconds));
            }
            3 | 4 => network.divide(),
            5 => network.unite(),
            6 => {
                let seconds = network.rng.random_range(1..60);
                self.agents[agent].stop(now + Duration::from_secs(seconds));
            }
            7 => network.faults = network.rng.random_range(0.0..0.3),
            8 => {
                let to = self.managers[agent % self.managers.len()].raft.status();
                self.managers[manager].run(network, |replica| replica.transfer(to.raft_id));
            }
            _ => self.managers[manager].run(network, |replica| {
                replica.take_over(replica.status().leader)
            }),
        }
    }

    fn heal(&mut self) {
        self.network.unite();
        self.network.faults = 0.0;
        self.client.stop();
        for manager in &mut self.managers {
            manager.restart_at(self.network.now);
        }
        for agent in &mut self.agents {
            agent.heal(self.network.now);
        }
    }

    /// Says what is not yet as it has to be.
    fn check(&self) -> Result<(), String> {
        let statuses: Vec<_> = self.managers.iter().map(|m| m.raft.status()).collect();
        let leaders = statuses.iter().filter(|status| status.leads).count();
        if leaders != 1 {
            return Err(format!("{leaders} managers lead"));
        }
        let state: State = self.managers[0].raft.state();
        for (manager, status) in self.managers.iter().zip(&statuses) {
            let other = manager.raft.state();
            let changes = state.diff(&other);
            if !changes.is_empty() || state.version != other.version {
                let (old, new) = (state.version, other.version);
                return Err(format!("the managers' objects differ: {old}, {new}"));
            }
            if status.members.keys().ne(statuses[0].members.keys()) {
                return Err(format!("the managers' members differ: {statuses:?}"));
            }
        }
        if state
            .nodes
            .values()
            .any(|n| n.state() != node_status::State::Ready)
        {
            return Err("not all nodes have a session".into());
        }
        sim::check(&state);
        self.client.check(&state, &self.agents)
    }
}

fn member(host: Host, raft_id: u64) -> pb::RaftMember {
    pb::RaftMember {
        raft_id,
        node_id: format!("manager{host}"),
        addr: host.to_string(),
        status: None,
    }
}

/// No two containers that run have one address, whatever the managers believe.
fn check_addresses(agents: &[Agent]) {
    let mut owners: BTreeMap<(&str, &str), &str> = BTreeMap::new();
    for task in agents.iter().flat_map(Agent::live) {
        for attachment in &task.networks {
            let network = attachment.network.as_ref().unwrap().id.as_str();
            for address in &attachment.addresses {
                if let Some(other) = owners.insert((network, address), &task.id) {
                    panic!("{address} on {network} belongs to {other} and {}", task.id);
                }
            }
        }
    }
}

/// Returns what has happened.
fn simulate(seed: u64, print: bool) -> Vec<String> {
    let mut world = World::new(seed, print);
    let end = world.network.now + FAULTS;
    while world.network.now < end {
        let pause = world.network.rng.random_range(500..8000);
        world.run(Duration::from_millis(pause));
        world.fault();
    }
    world.heal();
    let end = world.network.now + RECOVERY;
    while let Err(problem) = world.check() {
        assert!(world.network.now < end, "{problem}");
        world.run(Duration::from_secs(5));
    }
    // What is reached has to last.
    world.run(Duration::from_secs(30));
    world.check().unwrap();
    world.network.events
}

fn number(variable: &str) -> Option<u64> {
    std::env::var(variable).ok()?.parse().ok()
}

#[test]
fn swarm_survives_crashes_partitions_and_lost_messages() {
    let seeds: Vec<u64> = match (number("SWARM_SEED"), number("SWARM_SEEDS")) {
        (Some(seed), _) => vec![seed],
        (None, Some(seeds)) => (0..seeds).collect(),
        (None, None) => (0..24).chain(FAILED_ONCE).collect(),
    };
    let print = number("SWARM_SEED").is_some();
    let next = parking_lot::Mutex::new(seeds.into_iter());
    let run = || {
        while let Some(seed) = { next.lock().next() } {
            if std::panic::catch_unwind(|| simulate(seed, print)).is_err() {
                eprintln!("failed with SWARM_SEED={seed}");
                return false;
            }
        }
        true
    };
    let all = std::thread::scope(|scope| {
        let threads: Vec<_> = (0..2).map(|_| scope.spawn(run)).collect();
        threads.into_iter().all(|thread| thread.join().unwrap())
    });
    assert!(all);
}

#[test]
fn one_seed_gives_one_history() {
    let (first, second) = (simulate(1, false), simulate(1, false));
    let differs = first.iter().zip(&second).find(|(a, b)| a != b);
    assert_eq!(differs, None);
    assert_eq!(first.len(), second.len());
}
