//! Encrypted packets between hosts with virtual addresses.
//!
//! ```text
//!   IP header (20)  data      becomes    SPI …  data  …  next header: the protocol         (transport mode)
//!   any other IP packet       becomes    SPI …  the whole packet  …  next header: IPv4     (tunnel mode)
//! ```
//!
//! An ordinary IP header says nothing that the receiver does not know: the SPI stands for both addresses. So it is left out.
//!
//! In a mesh, an SPI consists of the numbers of the receiver and the sender. A packet for another host is passed on to that host as
//! it is, if its sender is a peer, too.

use std::collections::HashMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::ops::Range;
use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use anyhow::{Result, bail};

use crate::checksum::Sum;
use crate::config::{self, KeyKind, KeyStatus, Status};
use crate::counter::Counters;
use crate::esp::{self, Esp, IPV4, Opened};
use crate::gso::{Checksums, segments};
use crate::offload::Offload;
use crate::peer::{Message, Next, Peer, PeerConfig, Reason};
use crate::sys::fresh_random;
use crate::udp::{Outgoing, Udp};
use crate::waiting::{Origin, Packet, Waiting};

pub const IP_HEADER: usize = 20;
const DONT_FRAGMENT: u8 = 0x40;
const TTL: u8 = 64;
const TCP: u8 = 6;
/// How long a process that replaces another one may take to hear from its peers.
pub const HANDOVER: Duration = Duration::from_secs(3);

pub struct EspUdp {
    address: Ipv4Addr,
    /// Whether packets between other hosts are passed on.
    relay: bool,
    /// See [`config::Mesh::control_port`].
    control_port: Option<u16>,
    counters: Arc<Counters>,
    checksums: Checksums,
    peers: HashMap<Ipv4Addr, Arc<Peer>>,
    /// The keys of packets to this host, with their senders.
    openers: HashMap<u32, (Arc<Peer>, Vec<Opener>)>,
    /// In an overlay: the tag of the key that encrypts, and since when it does.
    key: Option<(u32, Instant)>,
    waiting: Arc<Waiting>,
    /// When the handover from a former process ends.
    handover: OnceLock<Instant>,
}

/// A key that decrypts, and the position among the peer's keys of the one that answers.
type Opener = (Esp, usize);

impl EspUdp {
    /// `former` is the framing before a change of the configuration.
    pub fn new(
        config: &config::Mesh,
        vxlan_port: Option<u16>,
        former: Option<&Self>,
    ) -> Result<Self> {
        let peers = config.peers.iter().map(|peer| {
            let keys = || peer.keys.iter();
            let receive = keys().zip(0..);
            let receive = receive.map(|(key, at)| (key.kind, key.receive.clone(), at));
            PeerConfig {
                address: peer.address,
                send: keys().map(|key| (key.kind, key.send.clone())).collect(),
                receive: receive.collect(),
                endpoints: peer.endpoints.iter().copied().collect(),
            }
        });
        let framing = Self::build(config.address, &config.counter, peers, vxlan_port, former)?;
        Ok(Self {
            relay: true,
            control_port: Some(config.control_port),
            ..framing
        })
    }

    /// Hosts with addresses of any kind, which all reach each other directly.
    pub fn of_overlay(
        config: &config::Overlay,
        vxlan_port: Option<u16>,
        former: Option<&Self>,
    ) -> Result<Self> {
        let own = config.address;
        let (Some(primary), keys) = (config.keys.first(), &config.keys) else {
            bail!("there is no key");
        };
        let peers = config.hosts.iter().filter(|host| **host != own);
        let peers = peers.map(|host| PeerConfig {
            address: *host,
            send: vec![(KeyKind::Shared, primary.association(own, *host))],
            receive: keys
                .iter()
                .map(|key| (KeyKind::Shared, key.association(*host, own), 0))
                .collect(),
            endpoints: vec![(*host, config.port).into()],
        });
        let former_key = former.and_then(|former| former.key);
        let same_key = former_key.filter(|(tag, _)| *tag == primary.tag);
        Ok(Self {
            key: same_key.or(Some((primary.tag, Instant::now()))),
            ..Self::build(own, &config.counter, peers, vxlan_port, former)?
        })
    }

    fn build(
        address: Ipv4Addr,
        counter: &Path,
        configs: impl Iterator<Item = PeerConfig>,
        vxlan_port: Option<u16>,
        former: Option<&Self>,
    ) -> Result<Self> {
        let counters = match former {
            Some(former) => former.counters.clone(),
            None => Arc::new(Counters::open(counter)?),
        };
        let (mut peers, mut openers) = (HashMap::new(), HashMap::new());
        for config in configs {
            let former = former.and_then(|former| former.peers.get(&config.address));
            let former = former.map(Arc::as_ref);
            let peer = Arc::new(Peer::new(&config, former, &counters)?);
            for (kind, association, position) in &config.receive {
                let entry = openers.entry(association.spi);
                let (_, keys) = entry.or_insert_with(|| (peer.clone(), Vec::new()));
                keys.push((Esp::of_kind(association, *kind)?, *position));
            }
            peers.insert(config.address, peer);
        }
        Ok(Self {
            address,
            relay: false,
            control_port: None,
            checksums: Checksums::Unfinished { vxlan_port },
            counters,
            peers,
            openers,
            key: None,
            waiting: former.map_or_else(Arc::default, |former| former.waiting.clone()),
            handover: former.map_or_else(OnceLock::new, |former| former.handover.clone()),
        })
    }

    /// Continues the work of a process that has just stopped: until the peers have answered,
    /// their packets are accepted, and those to pass on wait.
    pub fn begin_handover(&self, now: Instant) {
        self.handover.get_or_init(|| now + HANDOVER);
    }

    fn is_in_handover(&self, now: Instant) -> bool {
        self.handover.get().is_some_and(|end| now < *end)
    }

    pub fn send(&self, packet: &mut [u8], offload: &Offload, out: &mut Outgoing, socket: &Udp) {
        let destination = packet.get(16..).and_then(|rest| rest.first_chunk::<4>());
        let Some(destination) = destination.filter(|_| packet[0] >> 4 == 4) else {
            return;
        };
        let to = Ipv4Addr::from(*destination);
        let is_control = self.is_control_packet(packet);
        let peer = self.peers.get(&to);
        let route = peer.and_then(|peer| Some((peer, peer.route(is_control)?)));
        let Some((peer, (address, key))) = route else {
            return self.hold(Packet {
                to,
                origin: Origin::Device(*offload),
                data: packet.to_vec(),
                since: Instant::now(),
            });
        };
        // Drawn after the packet was read: a snapshot that has these bits has the packet, too.
        let random = match key.kind() {
            KeyKind::Shared => Some(0),
            _ => fresh_random(),
        };
        let Some(mut random) = random else {
            return;
        };
        peer.count_sent(packet.len());
        segments(packet, offload, self.checksums, |packet| {
            let (data, next_header) = match self.is_ordinary(packet) {
                true => (&packet[IP_HEADER..], packet[9]),
                false => (packet, IPV4),
            };
            let Some(number) = peer.next_number(&self.counters) else {
                return;
            };
            random = random.wrapping_add(1);
            out.push(socket, address, Esp::sealed_len(data.len()), |sealed| {
                key.seal_salted((number, random), data, next_header, sealed)
            });
        });
    }

    /// Keeps a packet until its receiver can be reached.
    fn hold(&self, packet: Packet) {
        let dropped = if packet.is_too_old() {
            vec![packet]
        } else {
            self.waiting.push(packet)
        };
        for peer in dropped
            .iter()
            .filter_map(|packet| self.peers.get(&packet.to))
        {
            peer.count_dropped(Reason::Unreachable);
        }
    }

    /// Sends the packets whose receivers can be reached by now.
    fn send_waiting(&self, out: &mut Outgoing, socket: &Udp) {
        for mut packet in self.waiting.take() {
            let peer = self.peers.get(&packet.to);
            let is_control = self.is_control_packet(&packet.data);
            match packet.origin {
                Origin::Host(from) => self.pass_on(&packet.data, from, (out, socket)),
                Origin::Device(offload) if peer.is_some_and(|p| p.route(is_control).is_some()) => {
                    self.send(&mut packet.data, &offload, out, socket);
                }
                Origin::Device(_) => self.hold(packet),
            }
        }
    }

    fn is_control_packet(&self, packet: &[u8]) -> bool {
        self.is_ordinary(packet) && self.is_control(packet[9], &packet[IP_HEADER..])
    }

    /// Whether the payload of an IP packet belongs to a TLS connection between the daemons.
    fn is_control(&self, protocol: u8, payload: &[u8]) -> bool {
        let mut ports = payload.chunks_exact(2).take(2);
        let is_used = |port: u16| ports.any(|used| used == port.to_be_bytes());
        protocol == TCP && self.control_port.is_some_and(is_used)
    }

    /// Whether the receiver can write this packet's IP header itself.
    fn is_ordinary(&self, packet: &[u8]) -> bool {
        let Some(header) = packet.first_chunk::<IP_HEADER>() else {
            return false;
        };
        let fragment = header[6] & !DONT_FRAGMENT != 0 || header[7] != 0;
        header[0] == 0x45 && !fragment && header[12..16] == self.address.octets()
    }

    pub fn receive(
        &self,
        buffer: &mut [u8],
        datagram: Range<usize>,
        from: SocketAddr,
        now: Instant,
        (out, socket): (&mut Outgoing, &Udp),
    ) -> Option<Range<usize>> {
        let packet = buffer.get_mut(datagram.clone())?;
        let spi = u32::from_be_bytes(*packet.first_chunk()?);
        let Some((peer, openers)) = self.openers.get(&spi) else {
            if let IpAddr::V4(host) = from.ip()
                && let Some(peer) = self.peers.get(&host)
            {
                peer.count_dropped(Reason::UnknownKey);
            }
            self.pass_on(packet, from, (out, socket));
            return None;
        };
        let Some((kind, number)) = esp::kind_and_number(packet) else {
            peer.count_dropped(Reason::UnknownKey);
            return None;
        };
        let opened = open(openers, kind, packet);
        let (opened, key) = opened.map_err(|reason| peer.count_dropped(reason)).ok()?;
        let is_new = peer.accept(number, &opened, now, self.is_in_handover(now));
        let payload = &packet[opened.data.clone()];
        if opened.next_header == esp::NONE {
            let message = Message {
                bytes: payload,
                number,
                key,
                from,
                is_relayed: self.is_relay(peer, from),
            };
            match peer.handle_message(&message, &self.counters, (out, socket)) {
                Next::Nothing => {}
                Next::Poll => peer.poll(&[], &self.counters, socket),
                Next::SendWaiting => self.send_waiting(out, socket),
            }
            return None;
        }
        if kind == KeyKind::Bootstrap && !self.is_control(opened.next_header, payload) {
            peer.count_dropped(Reason::Forged);
            return None;
        }
        if !is_new {
            peer.count_dropped(Reason::Repeated);
            return None;
        }
        let is_due = peer.paths().handle_data(now, from);
        let learn = || {
            let is_relay = self.is_relay(peer, from);
            peer.paths().handle_ping(from, is_relay)
        };
        if is_due.unwrap_or_else(learn) {
            peer.poll(&[], &self.counters, socket);
        }
        let data = datagram.start + opened.data.start..datagram.start + opened.data.end;
        let sender = peer.address.octets();
        if opened.next_header == IPV4 {
            let source = buffer[data.clone()].get(12..16)?;
            return (source == sender).then_some(data);
        }
        put_header_back(buffer, data, opened.next_header, peer.address, self.address)
    }

    /// Passes on a packet between two peers. Only directly to the receiver, so that no packet goes in circles.
    fn pass_on(&self, packet: &[u8], from: SocketAddr, (out, socket): (&mut Outgoing, &Udp)) {
        let peer = |at: usize| {
            let [a, b, ..] = self.address.octets();
            let [c, d] = *packet.get(at..)?.first_chunk()?;
            self.peers.get(&[a, b, c, d].into()).filter(|_| self.relay)
        };
        let (Some(receiver), Some(sender)) = (peer(0), peer(2)) else {
            return;
        };
        let now = Instant::now();
        let path = receiver.current().filter(|path| !path.relayed);
        if let Some(path) = path.filter(|_| sender.paths().is_alive(now, from)) {
            out.push(socket, path.address, packet.len(), |copy| {
                copy.copy_from_slice(packet);
                Some(())
            });
        } else if self.is_in_handover(now) {
            self.hold(Packet {
                to: receiver.address,
                origin: Origin::Host(from),
                data: packet.to_vec(),
                since: now,
            });
        }
    }

    /// Whether an address from which a peer's packet came is another host's. That host may pass packets on before it has
    /// answered a ping.
    fn is_relay(&self, sender: &Peer, from: SocketAddr) -> bool {
        let own = sender.paths().origin(from);
        let mut peers = self.peers.values();
        peers.any(|peer| peer.paths().origin(from) > own)
    }

    /// Checks all paths. Must be called about once a second.
    pub fn poll(&self, socket: &Udp) {
        self.counters.keep_reserved();
        let mut out = Outgoing::new();
        self.send_waiting(&mut out, socket);
        out.flush(socket);
        if !self.is_in_handover(Instant::now()) {
            self.peers.values().for_each(|peer| peer.end_handover());
        }
        let paths = self.peers.values().filter_map(|peer| peer.current());
        let mut relays: Vec<_> = paths.filter(|path| self.relay && !path.relayed).collect();
        relays.sort_by_key(|path| path.round_trip);
        let relays: Vec<_> = relays.into_iter().map(|path| path.address).collect();
        for peer in self.peers.values() {
            peer.poll(&relays, &self.counters, socket);
        }
    }

    pub fn status(&self) -> Status {
        let mut peers: Vec<_> = self.peers.values().map(|peer| peer.status()).collect();
        peers.sort_by_key(|peer| peer.address);
        let key = self.key.map(|(tag, since)| KeyStatus {
            tag,
            age: since.elapsed(),
        });
        Status { key, peers }
    }
}

/// Decrypts a packet in place, with one of the keys of its kind.
fn open(openers: &[Opener], kind: KeyKind, packet: &mut [u8]) -> Result<(Opened, usize), Reason> {
    let keys = openers.iter().filter(|(key, _)| key.kind() == kind);
    let (mut keys, mut reason) = (keys.peekable(), Reason::UnknownKey);
    while let Some((key, position)) = keys.next() {
        // A wrong key destroys the packet. There are several only while a key is being replaced.
        let copy = keys.peek().map(|_| packet.to_vec());
        if let Some(opened) = key.open(packet) {
            return Ok((opened, *position));
        }
        if let Some(copy) = copy {
            packet.copy_from_slice(&copy);
        }
        reason = Reason::Forged;
    }
    Err(reason)
}

/// Writes the IP header that was left out before `data`. Returns the place of the packet.
pub fn put_header_back(
    buffer: &mut [u8],
    data: Range<usize>,
    protocol: u8,
    from: Ipv4Addr,
    to: Ipv4Addr,
) -> Option<Range<usize>> {
    let start = data.start.checked_sub(IP_HEADER)?;
    let (header, _) = buffer[start..].split_first_chunk_mut::<IP_HEADER>()?;
    *header = [0; IP_HEADER];
    header[0] = 0x45;
    header[2..4].copy_from_slice(&((data.end - start) as u16).to_be_bytes());
    header[6] = DONT_FRAGMENT;
    header[8] = TTL;
    header[9] = protocol;
    header[12..16].copy_from_slice(&from.octets());
    header[16..20].copy_from_slice(&to.octets());
    let checksum = Sum::default().bytes(header).complement();
    header[10..12].copy_from_slice(&checksum);
    Some(start..data.end)
}

#[cfg(test)]
mod tests;
