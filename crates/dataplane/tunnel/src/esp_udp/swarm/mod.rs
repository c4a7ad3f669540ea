//! The protocol of swarms and meshes: the process itself agrees on keys, finds addresses and measures
//! paths, and only for the peers that it needs.
//!
//! Messages between the tunnels are encrypted with a lasting key of the two nodes, so a stranger
//! gets no answer and causes no handshake. Data is encrypted with session keys only. The first
//! ping and its answer carry the handshake, so one round trip yields both a path and a key.

mod homes;
mod incoming;
#[cfg(test)]
mod simulation;
mod status;
mod succession;
#[cfg(test)]
mod tests;
mod timers;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use zeroize::Zeroizing;

use crate::config;
use crate::counter::Counters;
use crate::endpoints::Route;
use crate::esp::{self, Esp, Marks};
use crate::host_key::HostKey;
use crate::local::Local;
use crate::member::Member;
use crate::member::message::Message;
use crate::member::punch::Addresses;
use crate::member::sessions::Session;
use crate::peer::Peer;
use crate::sys::fresh_random;
use crate::wire::{Endpoint, Io};

/// How often [`Swarm::poll`] must be called.
pub const TICK: Duration = Duration::from_millis(100);

pub struct Swarm {
    address: Ipv4Addr,
    key: HostKey,
    prologue: Zeroizing<Vec<u8>>,
    pub excluded_interfaces: Vec<String>,
    port: u16,
    tcp_port: u16,
    /// This node takes packets from anywhere.
    is_open: bool,
    nodes: BTreeMap<Ipv4Addr, Node>,
    /// The nodes that relay, by rank.
    relays: Vec<Ipv4Addr>,
    probed: BTreeSet<Ipv4Addr>,
    counters: Arc<Counters>,
    own: Arc<Own>,
}

/// Another node.
struct Node {
    peer: Arc<Peer>,
    member: Arc<Member>,
    is_relay: bool,
    is_open: bool,
}

/// The state of this node that outlasts a configuration.
#[derive(Default)]
struct Own {
    local: ArcSwap<Local>,
    position: ArcSwap<Position>,
    started: OnceLock<Instant>,
    ticks: AtomicUsize,
}

/// Where this node is in the network, as its home relays show it.
#[derive(Default)]
struct Position {
    /// Those that answer, the nearest first.
    homes: Vec<Ipv4Addr>,
    /// To the nearest of them.
    round_trip: Duration,
    addresses: Addresses,
    /// Counts how often the node has got a new address.
    moves: u32,
    /// The TTL that passes all its NATs, once that is measured.
    opening_ttl: Option<u8>,
}

/// The first hop of a route.
#[derive(Clone, Copy)]
pub struct Hop {
    pub endpoint: Endpoint,
    pub is_relay: bool,
}

/// All that is needed to send data to a node.
pub struct Way {
    pub hop: Hop,
    pub session: Arc<Session>,
    pub longest_datagram: u16,
}

impl Swarm {
    /// `port` is that of the UDP socket. A node keeps its state from the `former` configuration
    /// only if the addresses and the prologue are the same.
    pub fn new(
        config: &config::Swarm,
        prologue: &[u8],
        port: u16,
        counters: Arc<Counters>,
        former: Option<&Self>,
    ) -> Self {
        let own = former.map_or_else(Arc::default, |former| former.own.clone());
        let former = former
            .filter(|former| former.address == config.address && *former.prologue == prologue);
        let has_same_key = former.is_some_and(|former| former.key == config.key);
        let mut nodes = BTreeMap::new();
        let mut relays = BTreeSet::new();
        for other in config
            .peers
            .iter()
            .filter(|other| other.address != config.address)
        {
            let known = former.and_then(|former| former.nodes.get(&other.address));
            let (peer, member) = match known {
                Some(node) if has_same_key && node.member.public_key == other.public_key => {
                    (node.peer.clone(), node.member.clone())
                }
                Some(node) => (
                    node.peer.clone(),
                    Arc::new(node.member.with_new_key(other.public_key)),
                ),
                None => (
                    Arc::new(Peer::lazy(other.address, &counters)),
                    Arc::new(Member::new(
                        [config.address, other.address],
                        other.public_key,
                    )),
                ),
            };
            let mut routes = Vec::new();
            for endpoint in &other.endpoints {
                let ip = endpoint.ip().to_canonical();
                routes.push(Route::At(Endpoint::Udp((ip, endpoint.port()).into())));
                if other.accepts_tcp {
                    routes.push(Route::At(Endpoint::Tcp((ip, config.tcp_port).into())));
                }
            }
            if former.is_some_and(|former| former.tcp_port != config.tcp_port) {
                peer.paths().forget_tcp();
            }
            peer.paths().configure(routes);
            relays.extend(other.relay_rank.map(|rank| (rank, other.address)));
            let is_relay = other.relay_rank.is_some();
            let is_open = other.accepts_tcp;
            nodes.insert(
                other.address,
                Node {
                    peer,
                    member,
                    is_relay,
                    is_open,
                },
            );
        }
        Self {
            address: config.address,
            key: config.key.clone(),
            prologue: prologue.to_vec().into(),
            excluded_interfaces: config.excluded_interfaces.clone(),
            port,
            tcp_port: config.tcp_port,
            is_open: config.accepts_tcp,
            nodes,
            relays: relays.into_iter().map(|(_, address)| address).collect(),
            probed: config.probed.clone(),
            counters,
            own,
        }
    }

    pub fn peers(&self) -> HashMap<Ipv4Addr, Arc<Peer>> {
        self.nodes
            .iter()
            .map(|(address, node)| (*address, node.peer.clone()))
            .collect()
    }

    pub fn local(&self) -> &ArcSwap<Local> {
        &self.own.local
    }

    /// Notes that the device has a packet for a node.
    pub fn handle_demand(&self, to: Ipv4Addr, is_of_container: bool, io: &mut Io) {
        let Some(node) = self.nodes.get(&to) else {
            return;
        };
        let has_grown = node
            .peer
            .paths()
            .demand
            .handle_packet(io.now, is_of_container);
        if has_grown {
            self.poll_node(node, io);
        }
    }

    /// Looks for a link to a node for which this relay has got a packet. Other relays are asked
    /// for help only on behalf of nodes that do not relay, or relays would keep each other
    /// searching for a node that is down.
    pub fn handle_missing_link(&self, now: Instant, sender: Ipv4Addr, receiver: Ipv4Addr) {
        if let Some(node) = self.nodes.get(&receiver) {
            node.want_link(now);
            if self.relay(sender).is_none() {
                node.peer.paths().demand.want_best_path(now);
            }
        }
    }

    pub fn way(&self, to: Ipv4Addr) -> Option<Way> {
        let node = self.nodes.get(&to)?;
        let route = node.peer.current()?.route;
        let hop = self.hop(route)?;
        let mut contact = node.member.contact();
        Some(Way {
            hop,
            session: contact.sessions.current()?.clone(),
            longest_datagram: contact.mtu(route).limit(),
        })
    }

    fn relay(&self, address: Ipv4Addr) -> Option<&Node> {
        self.nodes.get(&address).filter(|node| node.is_relay)
    }

    fn hop(&self, route: Route) -> Option<Hop> {
        let endpoint = match route {
            Route::At(endpoint) => endpoint,
            Route::Via(relay) => self.relay(relay)?.peer.paths().link()?.route.endpoint()?,
        };
        Some(Hop {
            endpoint,
            is_relay: matches!(route, Route::Via(_)),
        })
    }

    fn uptime(&self, now: Instant) -> Duration {
        now - *self.own.started.get_or_init(|| now)
    }

    /// Encrypts a message. Returns its packet number and the datagram.
    fn seal(&self, node: &Node, message: &[u8], is_relayed: bool) -> Option<(u64, Vec<u8>)> {
        let key = &node
            .member
            .lasting(&self.key, &self.prologue)?
            .ciphers
            .sealer;
        self.seal_with(
            node,
            key,
            Marks {
                is_relayed,
                slot: 0,
            },
            message,
        )
    }

    fn seal_with(
        &self,
        node: &Node,
        key: &Esp,
        marks: Marks,
        message: &[u8],
    ) -> Option<(u64, Vec<u8>)> {
        let number = node.peer.next_number(&self.counters)?;
        let mut datagram = vec![0; Esp::sealed_len(message.len())];
        key.seal_salted(
            (number, marks.over(fresh_random()?)),
            message,
            esp::NONE,
            &mut datagram,
        )?;
        Some((number, datagram))
    }

    fn send(&self, node: &Node, message: &[u8], hop: Hop, io: &Io) {
        if let Some((_, datagram)) = self.seal(node, message, hop.is_relay) {
            io.send_alone(hop.endpoint, &datagram);
        }
    }

    fn send_with_ttl(&self, node: &Node, message: &[u8], to: SocketAddr, ttl: u8, io: &Io) {
        if let Some((_, datagram)) = self.seal(node, message, false)
            && let Err(error) = io.wire.transmit_with_ttl(to, &datagram, ttl)
        {
            tracing::trace!(%error, %to, "failed to send a packet with a short TTL");
        }
    }

    fn offer(&self, node: &Node, step: u8, hop: Hop, io: &Io) {
        let offer = Message::Offer(step, self.own.position.load().addresses.clone());
        self.send(node, &offer.encode(), hop, io);
    }

    /// Encrypts any bytes as a message to a node.
    #[cfg(feature = "fuzzing")]
    pub fn seal_message(&self, to: Ipv4Addr, message: &[u8]) -> Option<Vec<u8>> {
        Some(self.seal(self.nodes.get(&to)?, message, false)?.1)
    }

    /// Encrypts any bytes under the session key of a node.
    #[cfg(feature = "fuzzing")]
    pub fn seal_data(&self, to: Ipv4Addr, data: &[u8], next_header: u8) -> Option<Vec<u8>> {
        let session = self.way(to)?.session;
        let number = self.nodes.get(&to)?.peer.next_number(&self.counters)?;
        let marks = Marks {
            is_relayed: false,
            slot: session.terms.peer_slot,
        };
        let mut datagram = vec![0; Esp::sealed_len(data.len())];
        let key = &session.ciphers.sealer;
        key.seal_salted((number, marks.over(0)), data, next_header, &mut datagram)?;
        Some(datagram)
    }
}

impl Node {
    fn want_link(&self, now: Instant) {
        self.peer.paths().demand.want_link(now);
        self.member.is_awake.store(true, Ordering::Relaxed);
    }
}

impl Position {
    /// Whether enough is known to punch holes. An attempt without that would spoil the next.
    fn is_known(&self, route_is_relayed: bool) -> bool {
        let is_behind_nat = self.addresses.reflexive.iter().any(SocketAddr::is_ipv4);
        (!route_is_relayed || !self.homes.is_empty())
            && (!is_behind_nat || self.opening_ttl.is_some())
    }
}
