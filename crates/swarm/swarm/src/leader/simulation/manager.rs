//! A manager: its replica of the store, and the leader's work while it leads.

use std::collections::BTreeMap;
use std::time::Duration;

use raft_store::simulation::{Event, Manager as Raft, Replica, decode};
use raft_store::{Error, Tx};
use rand::RngExt;
use swarm_wire::pb;

use super::client;
use super::leader::Leader;
use super::message::{Message, Reply, Request};
use super::network::{Host, Network};

pub struct Manager {
    pub raft: Raft,
    /// Without power until then.
    off_until: Duration,
    leader: Option<Leader>,
    /// Reads of the client that wait for the leader's confirmation.
    reads: BTreeMap<u64, (Host, usize, u64)>,
}

impl Manager {
    pub fn first(member: pb::RaftMember, seed: u64) -> Self {
        Self::new(Raft::first(member, seed))
    }

    pub fn joined(joined: pb::JoinResponse, seed: u64) -> Self {
        Self::new(Raft::joined(joined, seed))
    }

    fn new(raft: Result<Raft, Error>) -> Self {
        Self {
            raft: raft.unwrap(),
            off_until: Duration::ZERO,
            leader: None,
            reads: BTreeMap::new(),
        }
    }

    /// Stores the cluster, networks and nodes, when this is the only manager.
    pub fn create_cluster<'a>(
        &mut self,
        network: &mut Network,
        nodes: impl Iterator<Item = &'a String>,
    ) {
        let create = |tx: &mut Tx| client::create_cluster(tx, nodes);
        let (_, entries) = self.raft.transact(network.system_time(), create).unwrap();
        let term = self.raft.status().term;
        self.run(network, |replica| {
            for actions in entries {
                replica.propose(u64::MAX, term, actions).unwrap();
            }
        });
    }

    pub fn cut_power(&mut self, until: Duration) {
        self.off_until = until;
        self.leader = None;
        self.reads.clear();
        self.raft = self.raft.restart().unwrap();
    }

    pub fn restart_at(&mut self, now: Duration) {
        self.off_until = self.off_until.min(now);
    }

    /// Gives the replica an input, and does everything that follows from it.
    pub fn run(&mut self, network: &mut Network, input: impl FnOnce(&mut Replica)) {
        if network.now < self.off_until {
            return;
        }
        let mut events = self.raft.run(input).unwrap();
        loop {
            let status = self.raft.status();
            let me: Host = host(&status.members, status.raft_id);
            // Answers are for the leader that has asked, so they come before the change of leader.
            for event in events {
                if let Event::Send(message) = event {
                    let to = host(&status.members, message.to);
                    network.send(me, to, Message::Raft(message));
                } else if let Event::Done(id, result) = event {
                    self.done(network, me, id, result);
                }
            }
            match (&self.leader, status.leads) {
                (None, true) => {
                    network.log(|| format!("manager {me} leads in term {}", status.term));
                    let state = self.raft.state();
                    self.leader = Some(Leader::new(me, network, &state, status.term));
                }
                (Some(_), false) => self.leader = None,
                (Some(leader), true) if leader.term != status.term => self.leader = None,
                _ => {}
            }
            let Some(leader) = &mut self.leader else {
                return;
            };
            let Some(entries) = leader.next_transaction(network, &self.raft) else {
                return leader.publish(network, &self.raft.state());
            };
            let mut failed = Vec::new();
            let proposed = self.raft.run(|replica| {
                for (id, actions) in entries {
                    if let Err(error) = replica.propose(id, status.term, actions) {
                        failed.push(Event::Done(id, Err(error)));
                    }
                }
            });
            events = proposed.unwrap();
            events.extend(failed);
        }
    }

    fn done(&mut self, network: &mut Network, me: Host, id: u64, result: Result<(), Error>) {
        if let Some((from, service, read)) = self.reads.remove(&id) {
            let found = client::last_operation(&self.raft.state(), service);
            let reply = Reply::Read(service, read, found);
            return network.send(me, from, Message::Reply(reply));
        }
        if let Some(leader) = &mut self.leader {
            leader.done(network, id, result);
        }
    }

    pub fn tick(&mut self, network: &mut Network) {
        if let Some(leader) = &mut self.leader {
            leader.tick(network);
        }
        self.run(network, Replica::tick);
    }

    pub fn report(&mut self, network: &mut Network, to: u64, snapshot: bool, delivered: bool) {
        self.run(network, |replica| replica.report(to, snapshot, delivered));
    }

    pub fn receive(&mut self, network: &mut Network, from: Host, message: Message) {
        if network.now < self.off_until {
            return;
        }
        match (message, &mut self.leader) {
            (Message::Raft(message), _) => {
                let message = decode(&message.parts).unwrap();
                return self.run(network, |replica| replica.step(message));
            }
            (Message::Request(Request::Read(service, read)), _) => {
                let id = network.rng.random();
                self.reads.insert(id, (from, service, read));
                return self.run(network, |replica| replica.read(id));
            }
            (message, Some(leader)) => leader.receive(network, from, message),
            (Message::Call(call, _), None) => {
                let refused = Err("this manager does not lead".to_owned());
                let status = self.raft.status();
                let me = host(&status.members, status.raft_id);
                network.send(me, from, Message::Answer(call, refused));
            }
            // The client tries the next manager.
            (_, None) => {}
        }
        self.run(network, |_| {});
    }
}

/// The host of a manager is its address.
fn host(members: &BTreeMap<u64, pb::RaftMember>, raft_id: u64) -> Host {
    members[&raft_id].addr.parse().unwrap()
}
