//! A client that creates, changes and removes services, and remembers what was acknowledged.

use std::collections::BTreeMap;
use std::time::Duration;

use raft_store::{Error, Kind, State, Tx};
use rand::RngExt;
use swarm_wire::pb;

use super::agent::Agent;
use super::message::{Message, Operation, Reply, Request};
use super::network::{Host, Network};
use crate::ext::ServiceExt;
use crate::leader::reconciler::sim;

const SERVICES: usize = 4;
const TIMEOUT: Duration = Duration::from_secs(5);

/// The config with the number of a service's last operation.
fn record(service: usize) -> String {
    format!("record{service}")
}

/// Returns the number of the service's last operation.
pub fn last_operation(state: &State, service: usize) -> u64 {
    let record = state.configs.get(&record(service));
    let data = record.and_then(|record| Some(&record.spec.as_ref()?.data));
    data.map_or(0, |data| String::from_utf8_lossy(data).parse().unwrap())
}

fn find<'a>(state: &'a State, name: &str) -> Option<&'a pb::Service> {
    let mut services = state.services.values();
    services.find(|s| s.name() == name).map(AsRef::as_ref)
}

impl Operation {
    /// Changes the service and its record together. A late request does not undo a later one.
    pub fn run(&self, tx: &mut Tx, new_id: &str) -> Result<(), Error> {
        match last_operation(tx.state(), self.service) {
            last if last == self.number => return Ok(()),
            last if last > self.number => return Err(Error::OutOfSequence),
            _ => {}
        }
        let mut config = pb::Config::clone(&tx.state().configs[&record(self.service)]);
        let spec = config.spec.get_or_insert_default();
        spec.data = self.number.to_string().into_bytes();
        tx.update(config)?;
        let name = format!("service{}", self.service);
        let stored = find(tx.state(), &name).cloned();
        let version = pb::Version {
            index: tx.state().version,
        };
        match (stored, self.spec.as_deref().cloned()) {
            (None, None) => Ok(()),
            (Some(stored), None) => tx.remove(Kind::Service, &stored.id),
            (None, Some(spec)) => tx.create(pb::Service {
                id: new_id.to_owned(),
                spec: Some(spec),
                spec_version: Some(version),
                ..Default::default()
            }),
            (Some(mut stored), Some(spec)) => {
                stored.previous_spec = stored.spec.replace(spec);
                stored.previous_spec_version = stored.spec_version.replace(version);
                stored.update_status = None;
                tx.update(stored)
            }
        }
    }
}

/// Creates what the operations need.
pub fn create_cluster<'a>(
    tx: &mut Tx,
    nodes: impl Iterator<Item = &'a String>,
) -> Result<(), Error> {
    let raft = pb::RaftConfig {
        snapshot_interval: 100,
        log_entries_for_slow_followers: 30,
        heartbeat_tick: 1,
        election_tick: 10,
        ..Default::default()
    };
    tx.create(pb::Cluster {
        id: "cluster".into(),
        spec: Some(pb::ClusterSpec {
            raft: Some(raft),
            ..Default::default()
        }),
        ..Default::default()
    })?;
    for id in ["ingress", "net0", "net1"] {
        tx.create(pb::Network {
            id: id.into(),
            spec: Some(pb::NetworkSpec {
                annotations: Some(sim::named(id)),
                ingress: id == "ingress",
                ..Default::default()
            }),
            ..Default::default()
        })?;
    }
    for id in nodes {
        tx.create(pb::Node {
            id: id.clone(),
            spec: Some(pb::NodeSpec::default()),
            ..Default::default()
        })?;
    }
    for service in 0..SERVICES {
        tx.create(pb::Config {
            id: record(service),
            spec: Some(pb::ConfigSpec {
                annotations: Some(sim::named(&record(service))),
                data: b"0".to_vec(),
                ..Default::default()
            }),
            ..Default::default()
        })?;
    }
    Ok(())
}

pub struct Client {
    pub host: Host,
    managers: usize,
    stopped: bool,
    /// The last operation of each service, and when it was sent.
    sent: BTreeMap<usize, (Duration, Operation)>,
    acknowledged: [u64; SERVICES],
    /// What a read has to return at least.
    reads: BTreeMap<u64, u64>,
    specs: BTreeMap<u64, Option<Box<pb::ServiceSpec>>>,
    numbers: u64,
}

impl Client {
    pub fn new(host: Host, managers: usize) -> Self {
        Self {
            host,
            managers,
            stopped: false,
            sent: BTreeMap::new(),
            acknowledged: [0; SERVICES],
            reads: BTreeMap::new(),
            specs: BTreeMap::from([(0, None)]),
            numbers: 0,
        }
    }

    pub fn stop(&mut self) {
        self.stopped = true;
    }

    pub fn wake(&mut self, network: &mut Network) {
        if self.stopped {
            return;
        }
        let service = network.rng.random_range(0..SERVICES);
        let manager = network.rng.random_range(0..self.managers);
        self.numbers += 1;
        let request = if network.rng.random_bool(0.5) {
            self.reads.insert(self.numbers, self.acknowledged[service]);
            Request::Read(service, self.numbers)
        } else {
            let operation = match self.sent.get(&service) {
                Some((at, _)) if *at + TIMEOUT > network.now => return,
                // Nobody has answered: another manager may.
                Some((_, same)) => same.clone(),
                None => Operation {
                    service,
                    number: self.numbers,
                    spec: self.spec(network, service),
                },
            };
            self.specs.insert(operation.number, operation.spec.clone());
            let sent = (network.now, operation.clone());
            self.sent.insert(service, sent);
            Request::Change(operation)
        };
        network.send(self.host, manager, Message::Request(request));
    }

    fn spec(&self, network: &mut Network, service: usize) -> Option<Box<pb::ServiceSpec>> {
        let rng = &mut network.rng;
        if rng.random_bool(0.2) {
            return None;
        }
        let mut spec = pb::ServiceSpec {
            annotations: Some(sim::named(&format!("service{service}"))),
            update: Some(pb::UpdateConfig {
                parallelism: rng.random_range(0..3),
                failure_action: pb::update_config::FailureAction::Continue.into(),
                order: rng.random_range(0..2),
                ..Default::default()
            }),
            ..Default::default()
        };
        sim::set_image(&mut spec, ["a", "b"][rng.random_range(0..2)]);
        sim::set_replicas(&mut spec, rng.random_range(0..6));
        for name in ["net0", "net1"] {
            if rng.random_bool(0.5) {
                sim::join(&mut spec, name);
            }
        }
        if rng.random_bool(0.3) {
            sim::publish(&mut spec, 8000 + service as u32);
        }
        Some(Box::new(spec))
    }

    pub fn receive(&mut self, message: Message) {
        match message {
            Message::Reply(Reply::Changed(service, number)) => {
                let acknowledged = &mut self.acknowledged[service];
                *acknowledged = number.max(*acknowledged);
                let sent = self.sent.get(&service);
                if sent.is_some_and(|(_, operation)| operation.number == number) {
                    self.sent.remove(&service);
                }
            }
            Message::Reply(Reply::Read(service, read, found)) => {
                let expected = self.reads.remove(&read).unwrap();
                assert!(
                    found >= expected,
                    "a read of service {service} returned operation {found} after {expected}"
                );
            }
            other => panic!("the client got {other:?}"),
        }
    }

    /// Says which service is not what its last operation wants.
    pub fn check(&self, state: &State, agents: &[Agent]) -> Result<(), String> {
        for service in 0..SERVICES {
            let number = last_operation(state, service);
            let acknowledged = self.acknowledged[service];
            assert!(
                number >= acknowledged,
                "operation {acknowledged} of service {service} was acknowledged and lost"
            );
            let name = format!("service{service}");
            let wanted = &self.specs[&number];
            let stored = find(state, &name).and_then(|stored| stored.spec.as_ref());
            assert_eq!(
                stored,
                wanted.as_deref(),
                "operation {number} is incomplete"
            );

            let running = agents.iter().flat_map(Agent::live);
            let running: Vec<_> = running
                .filter(|task| task.service_annotations.as_ref().unwrap().name == name)
                .collect();
            let replicas = match wanted.as_ref().and_then(|spec| spec.mode.as_ref()) {
                Some(pb::service_spec::Mode::Replicated(mode)) => mode.replicas as usize,
                _ => 0,
            };
            let task_spec = wanted.as_ref().and_then(|spec| spec.task.as_ref());
            if running.len() != replicas || running.iter().any(|t| t.spec.as_ref() != task_spec) {
                let running: Vec<_> = running.iter().map(|task| &task.id).collect();
                return Err(format!(
                    "{running:?} run of {name}, {replicas} are wanted by operation {number}"
                ));
            }
        }
        Ok(())
    }
}
