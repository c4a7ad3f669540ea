//! Simulates a gossip cluster in one process, with a virtual network and clock. The seed determines everything that happens.

mod oracle;

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet, BinaryHeap},
    hash::{DefaultHasher, Hash, Hasher},
    net::{IpAddr, Ipv4Addr, SocketAddr},
    time::{Duration, Instant},
};

use bytes::Bytes;
use gossip::{
    Event,
    agent::{Agent, Config, StreamId, Transmit},
};
use oracle::Oracle;
use rand::{RngExt, SeedableRng, rngs::StdRng};

pub const TABLE: &str = "overlay_peer_table";

/// A host with a running agent. After a crash, a new agent with another name may start on the same host.
pub struct Host {
    pub name: String,
    pub agent: Agent,
    /// Entries that the agent has reported to its user: owner and value by network and key.
    pub view: BTreeMap<(String, String), (String, Bytes)>,
    pub networks: Vec<String>,
    /// Networks that the agent has reported as synced.
    pub synced: BTreeSet<String>,
    /// Tells agents apart that ran on this host one after the other.
    process: u64,
    timer: Option<Instant>,
}

/// An event that will happen on a host.
enum SimEvent {
    Timer,
    Datagram {
        from: usize,
        bytes: Vec<u8>,
    },
    Connected {
        stream: StreamId,
        to: usize,
    },
    Failed {
        stream: StreamId,
    },
    Frame {
        from: usize,
        from_process: u64,
        stream: StreamId,
        bytes: Vec<u8>,
        expects_reply: bool,
    },
    Reply {
        stream: StreamId,
        bytes: Vec<u8>,
    },
}

struct Scheduled {
    at: Instant,
    order: u64,
    host: usize,
    /// The agent process for which the event is meant, or `None` for any.
    process: Option<u64>,
    event: SimEvent,
}

impl PartialEq for Scheduled {
    fn eq(&self, other: &Self) -> bool {
        self.order == other.order
    }
}
impl Eq for Scheduled {}
impl PartialOrd for Scheduled {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}
impl Ord for Scheduled {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        (self.at, self.order).cmp(&(other.at, other.order))
    }
}

pub struct Simulation {
    pub rng: StdRng,
    pub start: Instant,
    pub now: Instant,
    pub hosts: Vec<Option<Host>>,
    pub oracle: Oracle,
    /// The side of the partition on which each host is. Hosts on different sides cannot reach each other.
    pub side: Vec<u8>,
    /// Hosts whose agent does nothing, while their kernel accepts connections.
    pub frozen: BTreeSet<usize>,
    pub loss: f64,
    /// Which hosts speak only Docker's protocol.
    pub classic: fn(usize) -> bool,
    /// Bytes that all agents have sent.
    pub sent: usize,
    keys: Vec<Vec<u8>>,
    queue: BinaryHeap<Reverse<Scheduled>>,
    order: u64,
    processes: u64,
    trace: DefaultHasher,
    /// If set: the events that agents report to their users, except `Synced`, with their hosts.
    pub reported: Option<Vec<(usize, Event)>>,
}

pub fn addr(host: usize) -> SocketAddr {
    SocketAddr::new(
        IpAddr::V4(Ipv4Addr::new(
            10,
            0,
            (host / 250) as u8,
            (host % 250) as u8 + 1,
        )),
        7946,
    )
}

fn host_of(addr: SocketAddr) -> usize {
    match addr.ip() {
        IpAddr::V4(ip) => usize::from(ip.octets()[2]) * 250 + usize::from(ip.octets()[3]) - 1,
        IpAddr::V6(_) => unreachable!("the virtual network has no IPv6"),
    }
}

impl Simulation {
    pub fn new(seed: u64, hosts: usize, keys: Vec<Vec<u8>>) -> Self {
        println!("seed {seed}: run again with GOSSIP_SIM_SEED={seed}");
        let start = Instant::now();
        Self {
            rng: StdRng::seed_from_u64(seed),
            start,
            now: start,
            hosts: (0..hosts).map(|_| None).collect(),
            oracle: Oracle::default(),
            side: vec![0; hosts],
            frozen: BTreeSet::new(),
            loss: 0.0,
            classic: |_| false,
            sent: 0,
            keys,
            queue: BinaryHeap::new(),
            order: 0,
            processes: 0,
            trace: DefaultHasher::new(),
            reported: None,
        }
    }

    /// Starts an agent on the host, with the first three hosts to join through.
    pub fn start_agent(&mut self, host: usize, networks: &[&str]) {
        self.processes += 1;
        let process = self.processes;
        let name = format!("{:012x}", self.rng.random::<u64>() >> 16);
        let config = Config {
            node_name: name.clone(),
            advertise: addr(host),
            keys: self.keys.clone(),
            classic: (self.classic)(host),
            rng: StdRng::seed_from_u64(self.rng.random()),
        };
        let mut agent = Agent::new(self.now, config).expect("keys");
        agent.set_bootstrap(self.now, (0..3).map(addr).collect());
        for network in networks {
            agent.join_network(self.now, network);
        }
        let networks = networks.iter().map(|n| n.to_string()).collect();
        self.oracle.add_node(&name);
        self.hosts[host] = Some(Host {
            name,
            agent,
            view: BTreeMap::new(),
            synced: BTreeSet::new(),
            networks,
            process,
            timer: None,
        });
        self.process_output(host);
    }

    /// Kills the agent as `kill -9` does.
    pub fn crash(&mut self, host: usize) {
        if let Some(host) = self.hosts[host].take() {
            self.oracle.remove_node(&host.name);
        }
    }

    /// Lets the agent leave the cluster, then stops it.
    pub fn leave(&mut self, host: usize) {
        self.with(host, |agent, _| agent.leave());
        let deadline = self.now + Duration::from_millis(1500);
        while !self.hosts[host]
            .as_ref()
            .expect("a running agent")
            .agent
            .has_left()
            && self.now < deadline
        {
            self.run(Duration::from_millis(10));
        }
        self.crash(host);
    }

    pub fn partition(&mut self, side: impl Fn(usize) -> u8) {
        for (host, at) in self.side.iter_mut().enumerate() {
            *at = side(host);
        }
    }

    pub fn heal(&mut self) {
        self.side.fill(0);
    }

    pub fn live_hosts(&self) -> Vec<usize> {
        (0..self.hosts.len())
            .filter(|host| self.hosts[*host].is_some())
            .collect()
    }

    /// Calls the agent on a host.
    pub fn with<T>(&mut self, host: usize, f: impl FnOnce(&mut Agent, Instant) -> T) -> T {
        let now = self.now;
        let out = f(
            &mut self.hosts[host].as_mut().expect("a running agent").agent,
            now,
        );
        self.process_output(host);
        out
    }

    pub fn set(&mut self, host: usize, network: &str, key: &str, ip: &str) {
        let name = self.hosts[host]
            .as_ref()
            .expect("a running agent")
            .name
            .clone();
        let value = self.oracle.write(&name, network, key, ip);
        self.with(host, |agent, now| {
            agent.set_entry(now, network, TABLE, key, value)
        });
    }

    pub fn delete(&mut self, host: usize, network: &str, key: &str) {
        self.oracle.delete(self.now, network, key);
        self.with(host, |agent, now| {
            agent.delete_entry(now, network, TABLE, key)
        });
    }

    pub fn leave_network(&mut self, host: usize, network: &str) {
        if let Some(host) = &mut self.hosts[host] {
            host.networks.retain(|n| n != network);
            self.oracle.leave_network(self.now, &host.name, network);
        }
        self.with(host, |agent, now| agent.leave_network(now, network));
    }

    pub fn join_network(&mut self, host: usize, network: &str) {
        if let Some(host) = &mut self.hosts[host] {
            host.networks.push(network.to_owned());
        }
        self.with(host, |agent, now| agent.join_network(now, network));
    }

    pub fn run(&mut self, time: Duration) {
        let end = self.now + time;
        while self
            .queue
            .peek()
            .is_some_and(|Reverse(scheduled)| scheduled.at <= end)
        {
            let Some(Reverse(scheduled)) = self.queue.pop() else {
                break;
            };
            self.now = scheduled.at;
            self.handle(scheduled);
        }
        self.now = end;
    }

    /// Returns a hash of everything that has happened.
    pub fn trace(&self) -> u64 {
        self.trace.finish()
    }

    fn handle(&mut self, scheduled: Scheduled) {
        let (index, now) = (scheduled.host, self.now);
        if let SimEvent::Frame { bytes, .. } | SimEvent::Reply { bytes, .. } = &scheduled.event {
            self.sent += bytes.len();
        }
        let reachable = |from: usize| self.side[from] == self.side[index];
        let Some(host) = self.hosts[index]
            .as_mut()
            .filter(|host| scheduled.process.is_none_or(|l| l == host.process))
        else {
            // The receiving process is gone: the sender's connection breaks.
            if let SimEvent::Frame {
                from,
                from_process,
                stream,
                ..
            } = scheduled.event
            {
                self.push(now, from, Some(from_process), SimEvent::Failed { stream });
            }
            return;
        };
        (now - self.start, index).hash(&mut self.trace);
        match scheduled.event {
            SimEvent::Timer => {
                if host.timer != Some(now) {
                    return;
                }
                host.timer = None;
                host.agent.handle_timeout(now);
            }
            SimEvent::Datagram { from, bytes } => {
                bytes.hash(&mut self.trace);
                if reachable(from) {
                    host.agent.handle_datagram(now, addr(from), &bytes);
                }
            }
            SimEvent::Connected { stream, to } => {
                let process = host.process;
                if let Some(out) = host.agent.handle_connected(now, stream) {
                    if !out.expects_reply {
                        host.agent.handle_stream_done(stream);
                    }
                    let frame = SimEvent::Frame {
                        from: index,
                        from_process: process,
                        stream,
                        bytes: out.bytes,
                        expects_reply: out.expects_reply,
                    };
                    let at = now + self.delay();
                    self.push(at, to, None, frame);
                }
            }
            SimEvent::Failed { stream } => host.agent.handle_stream_failed(now, stream),
            SimEvent::Frame {
                from,
                from_process,
                stream,
                bytes,
                expects_reply,
            } => {
                bytes.hash(&mut self.trace);
                assert_eq!(
                    host.agent.frame_len(&bytes),
                    Ok(Some(bytes.len())),
                    "a whole frame"
                );
                let reply = reachable(from)
                    .then(|| host.agent.handle_stream(now, addr(from), &bytes))
                    .flatten();
                if expects_reply {
                    let (wait, event) = match reply {
                        Some(bytes) => (self.delay(), SimEvent::Reply { stream, bytes }),
                        None => (Duration::from_secs(10), SimEvent::Failed { stream }),
                    };
                    self.push(now + wait, from, Some(from_process), event);
                }
            }
            SimEvent::Reply { stream, bytes } => host.agent.handle_reply(now, stream, &bytes),
        }
        self.process_output(index);
    }

    /// Sends what the agent has queued, and applies its events to the user's view.
    fn process_output(&mut self, index: usize) {
        while let Some(transmit) = self.hosts[index]
            .as_mut()
            .and_then(|host| host.agent.poll_transmit())
        {
            self.transmit(index, transmit);
        }
        let now = self.now;
        let Some(host) = &mut self.hosts[index] else {
            return;
        };
        while let Some(event) = host.agent.poll_event() {
            if let Some(reported) = &mut self.reported
                && !matches!(event, Event::Synced { .. })
            {
                reported.push((index, event.clone()));
            }
            format!("{event:?}").hash(&mut self.trace);
            self.oracle.check(now, &host.name, &event);
            match event {
                Event::EntrySet {
                    network,
                    key,
                    owner,
                    value,
                    ..
                } => {
                    host.view.insert((network, key), (owner, value));
                }
                Event::EntryDelete { network, key, .. } => {
                    let known = host.view.remove(&(network, key));
                    assert!(known.is_some(), "an entry was deleted that was never set");
                }
                Event::Synced { network } => {
                    host.synced.insert(network);
                }
                Event::NodeJoin { .. } | Event::NodeLeave { .. } => {}
            }
        }
        // A pull may have waited for the user.
        if let Some(transmit) = host.agent.poll_transmit() {
            self.transmit(index, transmit);
            return self.process_output(index);
        }
        let timer = host.agent.poll_timeout().max(now);
        if host.timer.is_none_or(|set| timer < set) {
            host.timer = Some(timer);
            let process = host.process;
            self.push(timer, index, Some(process), SimEvent::Timer);
        }
    }

    fn transmit(&mut self, from: usize, transmit: Transmit) {
        let process = self.hosts[from].as_ref().map(|host| host.process);
        match transmit {
            Transmit::Datagram { to, bytes } => {
                assert!(
                    bytes.len() <= 1472,
                    "{} bytes do not fit into a frame",
                    bytes.len()
                );
                let to = host_of(to);
                self.sent += bytes.len();
                let lost = self.rng.random_bool(self.loss);
                if !lost && self.side[from] == self.side[to] {
                    let at = self.now + self.delay();
                    self.push(at, to, None, SimEvent::Datagram { from, bytes });
                }
            }
            Transmit::Connect {
                stream,
                to,
                timeout,
            } => {
                let to = host_of(to);
                let reachable = self.side[from] == self.side[to];
                let (wait, event) = if !reachable {
                    (timeout, SimEvent::Failed { stream })
                } else if self.hosts[to].is_some() || self.frozen.contains(&to) {
                    (
                        self.delay() + self.delay(),
                        SimEvent::Connected { stream, to },
                    )
                } else {
                    (self.delay() + self.delay(), SimEvent::Failed { stream })
                };
                self.push(self.now + wait, from, process, event);
            }
        }
    }

    fn delay(&mut self) -> Duration {
        Duration::from_micros(self.rng.random_range(200..8000))
    }

    fn push(&mut self, at: Instant, host: usize, process: Option<u64>, event: SimEvent) {
        self.order += 1;
        self.queue.push(Reverse(Scheduled {
            at,
            order: self.order,
            host,
            process,
            event,
        }));
    }
}

/// Returns the seed from `GOSSIP_SIM_SEED`, or the default.
pub fn seed(default: u64) -> u64 {
    match std::env::var("GOSSIP_SIM_SEED") {
        Ok(seed) => seed.parse().expect("GOSSIP_SIM_SEED is a number"),
        Err(_) => default,
    }
}
