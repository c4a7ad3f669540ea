//! Real gossip agents among played nodes, on a simulated network of 1 Gbit/s with 0.5 ms of delay. Computing takes no time there.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddr};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use gossip::Event;
use gossip::agent::{Agent, Config, StreamId, Transmit};
use gossip::wire::sync::hash;

use super::crowd::Crowd;
use super::endpoint::{Endpoint, node_address, node_at, spare_address};

const NETWORK: &str = "0123456789abcdefghijklmno";
const REAL: SocketAddr = SocketAddr::new(std::net::IpAddr::V4(Ipv4Addr::new(198, 18, 1, 12)), 7946);
const DELAY: Duration = Duration::from_micros(500);
/// Ethernet, IP and UDP; and about all packets that open and close a stream in one direction.
const DATAGRAM_HEADERS: usize = 42;
const STREAM_HEADERS: usize = 400;

#[derive(clap::Args)]
pub struct Options {
    /// Played nodes
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u16).range(2..))]
    nodes: u16,
    /// Their endpoints, all on one network
    #[arg(long, default_value_t = 1_000_000)]
    endpoints: usize,
}

/// What arrives at the real agent, or at the crowd.
enum Arrival {
    Datagram {
        from: SocketAddr,
        to: SocketAddr,
        bytes: Vec<u8>,
    },
    Connected {
        stream: StreamId,
        from: SocketAddr,
        to: SocketAddr,
    },
    Reply {
        stream: StreamId,
        to: SocketAddr,
        bytes: Option<Vec<u8>>,
    },
}

struct Simulation {
    now: Instant,
    crowd: Crowd,
    agent: Agent,
    arrivals: BTreeMap<(Instant, u64), Arrival>,
    count: u64,
    delay: Duration,
    is_cut_off: bool,
    /// Bytes of the real agent, and when its link is free again: sent, received.
    links: [(usize, Instant); 2],
    /// Bytes that it has received in datagrams.
    in_datagrams: usize,
    /// Hashes of the entries that it has reported.
    view: BTreeSet<u64>,
}

fn entry_hash(table: &str, key: &str) -> u64 {
    hash(key, hash(table, 0))
}

impl Simulation {
    fn new(options: &Options) -> Result<Self> {
        let (now, nodes, keys) = (
            Instant::now(),
            usize::from(options.nodes),
            vec![vec![7; 16]],
        );
        let mut crowd = Crowd::new(now, nodes, NETWORK, keys.clone(), false)?;
        for number in 0..options.endpoints {
            let service = number / 10;
            crowd.add(
                now,
                Endpoint {
                    id: Endpoint::new_id(),
                    node: number % nodes + 1,
                    address: spare_address(number),
                    service: format!("service{service}"),
                    service_id: format!("{:025x}", hash("service", service as u64)),
                    virtual_ip: Ipv4Addr::from_bits(0x0a60_0002 + service as u32).to_string(),
                },
            );
        }
        crowd.handle_timeout(now);
        let config = Config {
            node_name: "0123456789ab".into(),
            advertise: REAL,
            keys,
            classic: false,
            rng: rand::make_rng(),
        };
        let mut agent = Agent::new(now, config)?;
        agent.set_bootstrap(now, vec![node_address(0)]);
        agent.join_network(now, NETWORK);
        Ok(Self {
            now,
            crowd,
            agent,
            arrivals: BTreeMap::new(),
            count: 0,
            delay: DELAY,
            is_cut_off: false,
            links: [(0, now); 2],
            in_datagrams: 0,
            view: BTreeSet::new(),
        })
    }

    /// Returns when these bytes have crossed the real agent's link.
    fn cross(&mut self, to: SocketAddr, bytes: usize) -> Instant {
        let (total, free) = &mut self.links[usize::from(to == REAL)];
        *total += bytes;
        *free = self.now.max(*free) + Duration::from_nanos(8 * bytes as u64);
        *free + self.delay
    }

    fn schedule(&mut self, at: Instant, arrival: Arrival) {
        self.count += 1;
        self.arrivals.insert((at, self.count), arrival);
    }

    fn transmit(&mut self, from: SocketAddr, transmit: Transmit) {
        match transmit {
            Transmit::Datagram { .. } if self.is_cut_off => {}
            Transmit::Datagram { to, bytes } => {
                let at = self.cross(to, bytes.len() + DATAGRAM_HEADERS);
                self.schedule(at, Arrival::Datagram { from, to, bytes });
            }
            Transmit::Connect {
                stream, timeout, ..
            } if self.is_cut_off => {
                self.schedule(
                    self.now + timeout,
                    Arrival::Reply {
                        stream,
                        to: from,
                        bytes: None,
                    },
                );
            }
            Transmit::Connect { stream, to, .. } => self.schedule(
                self.now + 2 * self.delay,
                Arrival::Connected { stream, from, to },
            ),
        }
    }

    fn agent_at(&mut self, address: SocketAddr) -> &mut Agent {
        if address == REAL {
            &mut self.agent
        } else {
            &mut self.crowd.mirror
        }
    }

    fn arrive(&mut self, arrival: Arrival) {
        let now = self.now;
        match arrival {
            Arrival::Datagram { from, to, bytes } => match node_at(to) {
                Some(node) => self.crowd.handle_datagram(now, from, node, &bytes),
                None => {
                    self.in_datagrams += bytes.len();
                    self.agent.handle_datagram(now, from, &bytes);
                }
            },
            Arrival::Connected { stream, from, to } => {
                let Some(request) = self.agent_at(from).handle_connected(now, stream) else {
                    return;
                };
                let asked = self.cross(to, request.bytes.len() + STREAM_HEADERS) - now;
                let bytes = match node_at(to) {
                    Some(node) => self.crowd.handle_stream(now, from, node, &request.bytes),
                    None => self.agent.handle_stream(now, from, &request.bytes),
                };
                let at =
                    self.cross(from, bytes.as_ref().map_or(0, Vec::len) + STREAM_HEADERS) + asked;
                match request.expects_reply {
                    true => self.schedule(
                        at,
                        Arrival::Reply {
                            stream,
                            to: from,
                            bytes,
                        },
                    ),
                    false => self.agent_at(from).handle_stream_done(stream),
                }
            }
            Arrival::Reply {
                stream,
                to,
                bytes: Some(bytes),
            } => self.agent_at(to).handle_reply(now, stream, &bytes),
            Arrival::Reply {
                stream,
                to,
                bytes: None,
            } => self.agent_at(to).handle_stream_failed(now, stream),
        }
    }

    fn run(&mut self, time: Duration) {
        let end = self.now + time;
        loop {
            while let Some(event) = self.agent.poll_event() {
                match event {
                    Event::EntrySet { table, key, .. } => {
                        self.view.insert(entry_hash(&table, &key));
                    }
                    Event::EntryDelete { table, key, .. } => {
                        self.view.remove(&entry_hash(&table, &key));
                    }
                    _ => {}
                }
            }
            while let Some(transmit) = self.agent.poll_transmit() {
                self.transmit(REAL, transmit);
            }
            while let Some((from, transmit)) = self.crowd.poll_transmit(self.now) {
                self.transmit(node_address(from), transmit);
            }
            let arrival = self
                .arrivals
                .first_key_value()
                .map_or(end, |((at, _), _)| *at);
            let (agent, crowd) = (self.agent.poll_timeout(), self.crowd.poll_timeout());
            self.now = self.now.max(arrival.min(agent).min(crowd).min(end));
            if self.now >= end {
                return;
            } else if agent <= self.now {
                self.agent.handle_timeout(self.now);
            } else if crowd <= self.now {
                self.crowd.handle_timeout(self.now);
            } else if let Some((_, arrival)) = self.arrivals.pop_first() {
                self.arrive(arrival);
            }
        }
    }

    /// Runs until the real agent has reported exactly the entries that exist.
    fn converge(&mut self) -> Result<Duration> {
        let endpoints = self.crowd.endpoints.values();
        let hashes = endpoints.flat_map(|e| {
            ["overlay_peer_table", "endpoint_table"].map(|table| entry_hash(table, &e.id))
        });
        let (expected, began) = (BTreeSet::from_iter(hashes), self.now);
        while self.view != expected {
            ensure!(
                self.now - began < Duration::from_secs(120),
                "{} of {} entries",
                self.view.len(),
                expected.len()
            );
            self.run(((self.now - began) / 20).max(Duration::from_millis(1)));
        }
        Ok(self.now - began)
    }

    /// Replaces a hundredth of the endpoints within this time.
    fn churn(&mut self, time: Duration) -> usize {
        let addresses: Vec<_> = self.crowd.endpoints.keys().step_by(101).copied().collect();
        for address in &addresses {
            self.run(time / addresses.len() as u32);
            self.crowd.replace(self.now, *address);
        }
        addresses.len()
    }

    /// Describes the real agent's traffic since the last call.
    fn traffic(&mut self) -> String {
        let [sent, received] =
            [0, 1].map(|link| std::mem::take(&mut self.links[link].0) as f64 / 1e3);
        let datagrams = std::mem::take(&mut self.in_datagrams) / 1000;
        format!("{sent:.0} kB sent, {received:.0} kB received ({datagrams} in datagrams)")
    }
}

pub fn run(options: &Options) -> Result<()> {
    let seconds = Duration::from_secs;
    eprintln!(
        "writing {} endpoints of {} nodes",
        options.endpoints, options.nodes
    );
    let mut sim = Simulation::new(options)?;
    println!(
        "a node that joins has everything after {:.1?}: {}",
        sim.converge()?,
        sim.traffic()
    );
    while sim.agent.stats().queued > 0 {
        sim.run(seconds(30));
    }
    println!("then it gossips about the members: {}", sim.traffic());
    sim.run(seconds(600));
    println!("ten idle minutes: {}", sim.traffic());

    let own = sim.crowd.endpoints.values().next().map(Endpoint::entries);
    for (table, value) in own.into_iter().flatten() {
        sim.agent
            .set_entry(sim.now, NETWORK, table, &Endpoint::new_id(), value.into());
    }
    let began = sim.now;
    sim.run(Duration::from_millis(1));
    while sim.agent.stats().queued > 0 {
        sim.run(Duration::from_millis(5));
    }
    println!(
        "all nodes have confirmed its new endpoint after {:.1?}: {}",
        sim.now - began,
        sim.traffic()
    );

    let replaced = sim.churn(seconds(20));
    println!(
        "{replaced} endpoints replaced in 20 s; all is right {:.1?} later: {}",
        sim.converge()?,
        sim.traffic()
    );
    sim.is_cut_off = true;
    sim.churn(seconds(30));
    sim.is_cut_off = false;
    let converged = sim.converge()?;
    // Each owner checks the returned node. That may come before or after its own pulls have ended.
    sim.run(seconds(10));
    println!(
        "the same while it is cut off for 30 s; all is right after {converged:.1?}; with the next 10 s: {}",
        sim.traffic()
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The owners check a new node while it pulls. If they all sent their entries, too, they would flood its link.
    #[test]
    fn a_slow_join_is_not_flooded_by_the_owners() {
        let mut sim = Simulation::new(&Options {
            nodes: 50,
            endpoints: 20_000,
        })
        .unwrap();
        sim.delay = 60 * DELAY;
        sim.converge().unwrap();
        assert!(sim.in_datagrams < 200_000, "{} bytes", sim.in_datagrams);
    }

    #[test]
    fn a_real_agent_follows_played_nodes() {
        let mut sim = Simulation::new(&Options {
            nodes: 50,
            endpoints: 1000,
        })
        .unwrap();
        assert!(sim.converge().unwrap() < Duration::from_secs(2));
        sim.run(Duration::from_secs(10));
        sim.is_cut_off = true;
        assert_eq!(sim.churn(Duration::from_secs(30)), 10);
        sim.is_cut_off = false;
        assert!(sim.converge().unwrap() < Duration::from_secs(5));
    }
}
