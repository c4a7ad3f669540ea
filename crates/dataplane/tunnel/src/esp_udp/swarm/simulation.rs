//! Tunnels on a simulated internet of one router, with NATs that behave like Linux without an input
//! filter. The seed decides on delays and losses.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use ipnet::IpNet;

use super::{Swarm, TICK};
use crate::config::{self, PathStatus, SwarmPeer};
use crate::esp_udp::{EspUdp, put_header_back};
use crate::host_key::HostKey;
use crate::layout::UDP;
use crate::local::Local;
use crate::offload::Offload;
use crate::pump::HEADROOM;
use crate::wire::{Endpoint, Io, Outgoing, Wire};

pub const VXLAN: u16 = 4789;
pub const GOSSIP: u16 = 7946;
const PORT: u16 = 6783;
const MAPPING_MS: u64 = 30_000;

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Site {
    /// Public, with both families.
    Relay,
    Public,
    OneToOne,
    PortKeeping,
    Double,
    Symmetric,
    UdpBlocked,
    Ipv6Only,
    /// On the LAN of the host before it.
    Neighbour,
}

#[derive(Clone)]
pub struct Datagram {
    pub from: SocketAddr,
    to: SocketAddr,
    is_tcp: bool,
    ttl: u8,
    pub data: Vec<u8>,
}

/// Conntrack entries by protocol, outer port and remote address: the inner address, or none for a
/// packet to the router itself, and the last use.
type Flows = BTreeMap<(bool, u16, SocketAddr), (Option<SocketAddr>, u64)>;

struct Nat {
    site: Site,
    public: IpAddr,
    flows: Flows,
}

#[derive(Default)]
struct Outbox {
    datagrams: RefCell<Vec<(Endpoint, u8, Vec<u8>)>>,
    connections: RefCell<BTreeSet<SocketAddr>>,
    sources: RefCell<BTreeMap<SocketAddr, IpAddr>>,
}

impl Wire for Outbox {
    fn transmit(&self, to: Endpoint, data: &[u8], size: usize) -> io::Result<()> {
        if !to.is_tcp() || self.connections.borrow().contains(&to.address()) {
            self.datagrams
                .borrow_mut()
                .extend(data.chunks(size).map(|data| (to, 64, data.to_vec())));
        }
        Ok(())
    }

    fn transmit_with_ttl(&self, to: SocketAddr, datagram: &[u8], ttl: u8) -> io::Result<()> {
        self.datagrams
            .borrow_mut()
            .push((to.into(), ttl, datagram.to_vec()));
        Ok(())
    }

    fn connect(&self, to: SocketAddr) {
        self.connections.borrow_mut().insert(to);
    }

    fn keep(&self, _: SocketAddr) {}

    fn set_source(&self, to: SocketAddr, source: IpAddr) {
        self.sources.borrow_mut().insert(to, source);
    }
}

pub struct Host {
    pub config: config::Swarm,
    pub esp: Option<EspUdp>,
    pub addresses: Vec<IpAddr>,
    nat: Option<usize>,
    outbox: Outbox,
    pub blocks_udp: bool,
    /// It is short of CPU, and handles one datagram of its backlog in so many milliseconds.
    pub pace_ms: Option<u64>,
    pub backlog: VecDeque<Datagram>,
    /// The packets that its device has got.
    pub delivered: Vec<Vec<u8>>,
    pub received: Vec<Datagram>,
    /// In both directions, with Ethernet headers.
    pub bytes: usize,
}

/// A fault of the direct path between hosts 1 and 2.
#[derive(Clone, Copy, Debug)]
pub enum Flaw {
    DelayMs(u64),
    LossPercent(u64),
    Mtu(usize),
    BytesPerMs(u64),
}

pub struct World {
    pub flaw: Option<Flaw>,
    /// By sender: when the flawed path has passed all that waits.
    drained: [u64; 3],
    pub hosts: Vec<Host>,
    nats: BTreeMap<usize, Nat>,
    /// By arrival. Those on a LAN have the number of its NAT.
    flying: BTreeMap<u64, Vec<(Datagram, Option<usize>)>>,
    /// Pairs of hosts between which nothing passes.
    pub cuts: Vec<[usize; 2]>,
    pub delay_ms: u64,
    pub loss_percent: u64,
    pub mtu: usize,
    pub ms: u64,
    start: Instant,
    random: u64,
    out: Outgoing,
    _dir: tempfile::TempDir,
}

pub fn address(host: usize) -> Ipv4Addr {
    Ipv4Addr::from_bits(0xf043_0001 + host as u32)
}

impl World {
    /// Starts a host at each site, and gives them the time to find their relays.
    pub fn new(seed: u64, sites: &[Site]) -> Self {
        println!("seed {seed}: {:?}", &sites[..sites.len().min(8)]);
        let dir = tempfile::tempdir().unwrap();
        let mut hosts = Vec::new();
        let mut nats = BTreeMap::new();
        let mut peers = Vec::new();
        for (at, &site) in sites.iter().enumerate() {
            let public = IpAddr::from([198, 18, at as u8, 1]);
            let v6 = IpAddr::from([0x2001, 0xdb8, at as u16, 0, 0, 0, 0, 1]);
            let (addresses, nat) = match site {
                Site::Relay => (vec![public, v6], None),
                Site::Public => (vec![public], None),
                Site::Ipv6Only => (vec![v6], None),
                Site::Neighbour => (vec![[192, 168, 0, 3].into()], Some(at - 1)),
                _ => {
                    nats.insert(
                        at,
                        Nat {
                            site,
                            public,
                            flows: Flows::new(),
                        },
                    );
                    (vec![[192, 168, 0, 2].into()], Some(at))
                }
            };
            let config = config::Swarm {
                address: address(at),
                key: HostKey::from([at as u8; 32]),
                counter: dir.path().join("counter"),
                tcp_port: PORT,
                accepts_tcp: site == Site::Relay,
                relay_rank: (site == Site::Relay).then_some(0),
                peers: Vec::new(),
                probed: BTreeSet::new(),
                excluded_interfaces: Vec::new(),
            };
            peers.push(SwarmPeer {
                address: config.address,
                public_key: config.key.public().unwrap(),
                endpoints: addresses.iter().map(|ip| (*ip, PORT).into()).collect(),
                accepts_tcp: config.accepts_tcp,
                relay_rank: config.relay_rank,
            });
            hosts.push(Host {
                config,
                esp: None,
                addresses,
                nat,
                outbox: Outbox::default(),
                blocks_udp: site == Site::UdpBlocked,
                pace_ms: None,
                backlog: VecDeque::new(),
                delivered: Vec::new(),
                received: Vec::new(),
                bytes: 0,
            });
        }
        let mut world = Self {
            hosts,
            nats,
            flying: BTreeMap::new(),
            cuts: Vec::new(),
            flaw: None,
            drained: [0; 3],
            delay_ms: 0,
            loss_percent: 0,
            mtu: 1500,
            ms: 0,
            start: Instant::now(),
            random: seed,
            out: Outgoing::new(),
            _dir: dir,
        };
        world.delay_ms = [150, 1, 30][seed as usize % 3];
        for at in 0..sites.len() {
            world.hosts[at].config.peers.clone_from(&peers);
            world.configure(at);
        }
        let phase = world.random(2000);
        world.run(4000 + phase);
        world
    }

    fn random(&mut self, below: u64) -> u64 {
        self.random = self
            .random
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1);
        (self.random >> 33) % below
    }

    pub fn now(&self) -> Instant {
        self.start + Duration::from_millis(self.ms)
    }

    /// Applies a host's configuration. That starts its tunnel if it has none.
    pub fn configure(&mut self, at: usize) {
        let host = &mut self.hosts[at];
        host.esp = Some(
            EspUdp::of_swarm(&host.config, b"", PORT, Some(VXLAN), host.esp.as_ref()).unwrap(),
        );
        let addresses = host
            .addresses
            .iter()
            .map(|ip| IpNet::new(*ip, 24).unwrap())
            .collect();
        self.swarm(at).local().store(Arc::new(Local {
            addresses,
            mtu: 1500,
            excluded: Vec::new(),
        }));
    }

    pub fn swarm(&self, at: usize) -> &Swarm {
        self.hosts[at].esp.as_ref().unwrap().swarm().unwrap()
    }

    pub fn path(&self, from: usize, to: usize) -> PathStatus {
        let mut peers = self.swarm(from).status(self.now()).into_iter();
        peers
            .find(|peer| peer.address == address(to))
            .unwrap()
            .path
            .unwrap()
    }

    pub fn change_public_address(&mut self, at: usize) {
        let nat = self.nats.get_mut(&at).unwrap();
        nat.public = [198, 19, at as u8, 1].into();
        nat.flows.clear();
    }

    /// Hands a host's device a UDP packet that is filled with `x`.
    pub fn send(&mut self, from: usize, to: usize, port: u16, len: usize) {
        let mut packet = vec![b'x'; len];
        put_header_back(&mut packet, 20..len, UDP, address(from), address(to));
        packet[22..24].copy_from_slice(&port.to_be_bytes());
        self.act(from, |esp, io| {
            esp.send(&mut packet, &Offload::default(), io)
        });
    }

    pub fn run(&mut self, ms: u64) {
        let tick = TICK.as_millis() as usize;
        for _ in 0..ms {
            self.ms += 1;
            for (datagram, lan) in self.flying.remove(&self.ms).unwrap_or_default() {
                self.arrive(datagram, lan);
            }
            for at in 0..self.hosts.len() {
                let host = &mut self.hosts[at];
                if host
                    .pace_ms
                    .is_some_and(|pace| self.ms.is_multiple_of(pace))
                    && let Some(datagram) = host.backlog.pop_front()
                {
                    self.deliver(at, datagram);
                }
            }
            for at in (self.ms as usize * 37 % tick..self.hosts.len()).step_by(tick) {
                self.act(at, EspUdp::poll);
            }
        }
    }

    fn act<T>(&mut self, at: usize, act: impl FnOnce(&EspUdp, &mut Io) -> T) -> Option<T> {
        let host = &self.hosts[at];
        let mut io = Io::new(self.now(), &mut self.out, &host.outbox);
        let result = act(host.esp.as_ref()?, &mut io);
        io.flush();
        for (to, ttl, data) in host.outbox.datagrams.take() {
            self.leave(at, to, ttl, data);
        }
        Some(result)
    }

    fn leave(&mut self, at: usize, endpoint: Endpoint, ttl: u8, data: Vec<u8>) -> Option<()> {
        let is_lost = self.random(100) < self.loss_percent;
        let random_port = 10_000 + self.random(50_000) as u16;
        let to = endpoint.address();
        let is_tcp = endpoint.is_tcp();
        let departure = self.pass_flaw(at, to.ip(), data.len())?;
        let is_cut = self
            .cuts
            .iter()
            .any(|[a, b]| *a == at && self.hosts[*b].addresses.contains(&to.ip()));
        let host = &mut self.hosts[at];
        let source = *host
            .addresses
            .iter()
            .find(|own| own.is_ipv4() == to.is_ipv4())?;
        let source = *host.outbox.sources.borrow().get(&to).unwrap_or(&source);
        if is_cut || source == to.ip() {
            return None;
        }
        let len = data.len() + usize::from(endpoint.headers());
        host.bytes += len + 14;
        let from = SocketAddr::new(source, PORT);
        let mut datagram = Datagram {
            from,
            to,
            is_tcp,
            ttl,
            data,
        };
        if matches!(to.ip(), IpAddr::V4(ip) if ip.is_private()) {
            self.flying
                .entry(departure + 1)
                .or_default()
                .push((datagram, Some(host.nat?)));
            return None;
        }
        if let Some(nat) = host.nat.and_then(|nat| self.nats.get_mut(&nat)) {
            datagram.pass_routers(nat.depth())?;
            datagram.from = nat.translate_source(self.ms, &datagram, random_port);
        }
        datagram.pass_routers(1)?;
        let is_dropped = !is_tcp && (is_lost || host.blocks_udp || len > self.mtu);
        if !is_dropped && datagram.from.ip() != to.ip() {
            self.flying
                .entry(departure + self.delay_ms)
                .or_default()
                .push((datagram, None));
        }
        None
    }

    /// Returns when a datagram has passed, unless it is lost.
    fn pass_flaw(&mut self, from: usize, to: IpAddr, len: usize) -> Option<u64> {
        let (Some(flaw), 1 | 2) = (self.flaw, from) else {
            return Some(self.ms);
        };
        match flaw {
            _ if !self.hosts[3 - from].addresses.contains(&to) => Some(self.ms),
            Flaw::DelayMs(delay) => Some(self.ms + delay),
            Flaw::LossPercent(loss) => (self.random(100) >= loss).then_some(self.ms),
            Flaw::Mtu(mtu) => (len <= mtu).then_some(self.ms),
            Flaw::BytesPerMs(rate) => {
                self.drained[from] = self.drained[from].max(self.ms) + len as u64 / rate;
                Some(self.drained[from])
            }
        }
    }

    fn arrive(&mut self, mut datagram: Datagram, mut lan: Option<usize>) -> Option<()> {
        if let Some((at, nat)) = self
            .nats
            .iter_mut()
            .find(|(_, nat)| nat.public == datagram.to.ip())
        {
            datagram.to = nat.translate_destination(self.ms, &datagram)?;
            datagram.pass_routers(nat.depth())?;
            lan = Some(*at);
        }
        let at = self
            .hosts
            .iter()
            .position(|host| host.nat == lan && host.addresses.contains(&datagram.to.ip()))?;
        let host = &mut self.hosts[at];
        if host.pace_ms.is_some() {
            host.backlog.push_back(datagram);
        } else if datagram.is_tcp || !host.blocks_udp {
            self.deliver(at, datagram);
        }
        None
    }

    pub fn deliver(&mut self, at: usize, datagram: Datagram) {
        let mut from = Endpoint::Udp(datagram.from);
        if datagram.is_tcp {
            from = Endpoint::Tcp(datagram.from);
            self.hosts[at].outbox.connect(datagram.from);
        }
        let mut buffer = [&[0; HEADROOM], &datagram.data[..]].concat();
        let range = HEADROOM..buffer.len();
        let packet = self.act(at, |esp, io| {
            io.arrived_at = Some(datagram.to.ip());
            esp.receive(&mut buffer, range, from, io)
        });
        let host = &mut self.hosts[at];
        host.delivered
            .extend(packet.flatten().map(|packet| buffer[packet].to_vec()));
        host.bytes += datagram.data.len() + usize::from(from.headers()) + 14;
        host.received.push(datagram);
    }
}

impl Datagram {
    fn pass_routers(&mut self, count: u8) -> Option<()> {
        self.ttl = self.ttl.saturating_sub(count);
        (self.ttl > 0).then_some(())
    }
}

impl Nat {
    fn depth(&self) -> u8 {
        1 + u8::from(self.site == Site::Double)
    }

    fn translate_source(&mut self, ms: u64, datagram: &Datagram, random_port: u16) -> SocketAddr {
        self.flows.retain(|_, (_, used)| ms < *used + MAPPING_MS);
        let key = |port| (datagram.is_tcp, port, datagram.to);
        let inner = Some(datagram.from);
        let known = self
            .flows
            .iter()
            .find(|(flow, (host, _))| **flow == key(flow.1) && *host == inner);
        let of_host = self
            .flows
            .iter()
            .filter(|(flow, (host, _))| flow.0 == datagram.is_tcp && *host == inner);
        let usual = of_host.map(|(flow, _)| flow.1).min().unwrap_or(PORT);
        let port = match known {
            Some((flow, _)) => flow.1,
            None if self.site == Site::Symmetric || self.flows.contains_key(&key(usual)) => {
                random_port
            }
            None => usual,
        };
        self.flows.insert(key(port), (inner, ms));
        (self.public, port).into()
    }

    fn translate_destination(&mut self, ms: u64, datagram: &Datagram) -> Option<SocketAddr> {
        if self.site == Site::OneToOne {
            return Some(([192, 168, 0, 2], PORT).into());
        }
        self.flows.retain(|_, (_, used)| ms < *used + MAPPING_MS);
        let (inner, used) = self
            .flows
            .entry((datagram.is_tcp, datagram.to.port(), datagram.from))
            .or_default();
        *used = ms;
        *inner
    }
}
