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

pub mod older_mesh;
mod swarm;

use std::collections::HashMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::ops::Range;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use anyhow::{Result, bail};

use crate::checksum::Sum;
use crate::config::{self, KeyKind, KeyStatus, Status};
use crate::counter::Counters;
use crate::endpoints::Route;
use crate::esp::{self, Esp, IPV4, Marks, Opened};
use crate::fragment;
use crate::gso::{Checksums, segments};
use crate::layout::{UDP, number};
use crate::offload::Offload;
use crate::peer::{Message, Next, Peer, PeerConfig, Reason};
use crate::sys::fresh_random;
use crate::waiting::{Origin, Packet, Waiting};
use crate::wire::{Endpoint, Io};
pub use swarm::{Swarm, TICK};

pub const IP_HEADER: usize = 20;
const DONT_FRAGMENT: u8 = 0x40;
const TTL: u8 = 64;
/// How long a process that replaces another one may take to hear from its peers.
pub const HANDOVER: Duration = Duration::from_secs(3);

pub struct EspUdp {
    address: Ipv4Addr,
    /// Whether packets between other hosts are passed on.
    relay: bool,
    /// The TCP port of the daemons in mesh protocol 2. See [`KeyKind::Bootstrap`].
    control_port: Option<u16>,
    pub counters: Arc<Counters>,
    vxlan_port: Option<u16>,
    peers: HashMap<Ipv4Addr, Arc<Peer>>,
    /// The keys of packets to this host, with their senders.
    openers: HashMap<u32, (Arc<Peer>, Vec<Opener>)>,
    /// In an overlay: the tag of the key that encrypts, and since when it does.
    key: Option<(u32, Instant)>,
    waiting: Arc<Waiting>,
    /// When the handover from a former process ends.
    handover: OnceLock<Instant>,
    /// In a swarm, it has the keys and sends the pings.
    pub swarm: Option<Box<Swarm>>,
}

/// How a packet of the device is sent.
struct Sealing<'a> {
    to: Endpoint,
    key: &'a Esp,
    marks: Option<Marks>,
    /// The most data in one ESP packet.
    room: usize,
}

/// A key that decrypts, and the position among the peer's keys of the one that answers.
type Opener = (Esp, usize);

impl EspUdp {
    /// `port` is that of the UDP socket.
    pub fn of_swarm(
        config: &config::Swarm,
        prologue: &[u8],
        port: u16,
        vxlan_port: Option<u16>,
        former: Option<&Self>,
    ) -> Result<Self> {
        let framing = Self::build(
            config.address,
            || Counters::without_limit(&config.counter).map(Arc::new),
            std::iter::empty(),
            vxlan_port,
            former,
        )?;
        let former = former.and_then(|former| former.swarm.as_deref());
        let swarm = Swarm::new(config, prologue, port, framing.counters.clone(), former)?;
        Ok(Self {
            relay: config.relay_rank.is_some(),
            peers: swarm.peers(),
            swarm: Some(Box::new(swarm)),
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
            ..Self::build(
                own,
                || Counters::open(&config.counter).map(Arc::new),
                peers,
                vxlan_port,
                former,
            )?
        })
    }

    fn build(
        address: Ipv4Addr,
        open_counters: impl FnOnce() -> Result<Arc<Counters>>,
        configs: impl Iterator<Item = PeerConfig>,
        vxlan_port: Option<u16>,
        former: Option<&Self>,
    ) -> Result<Self> {
        let counters = match former {
            Some(former) => former.counters.clone(),
            None => open_counters()?,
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
            vxlan_port,
            swarm: None,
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

    pub fn send(&self, packet: &mut [u8], offload: &Offload, io: &mut Io) {
        let destination = packet.get(16..).and_then(|rest| rest.first_chunk::<4>());
        let Some(destination) = destination else {
            return;
        };
        if packet[0] >> 4 != 4 {
            return;
        }
        let to = Ipv4Addr::from(*destination);
        if let Some(swarm) = &self.swarm {
            let is_vxlan = packet[9] == UDP && number(packet, IP_HEADER + 2) == self.vxlan_port;
            swarm.handle_demand(to, is_vxlan, io);
        }
        if self.try_send(to, packet, offload, io).is_none() {
            let packet = Packet {
                to,
                origin: Origin::Device(*offload),
                data: packet.to_vec(),
                since: io.now,
            };
            self.hold(packet, io.now);
        }
    }

    /// Returns `None` if there is no path or no key.
    fn try_send(
        &self,
        to: Ipv4Addr,
        packet: &mut [u8],
        offload: &Offload,
        io: &mut Io,
    ) -> Option<()> {
        let peer = self.peers.get(&to)?;
        if let Some(swarm) = &self.swarm {
            let way = swarm.way(to)?;
            way.session.count_sent(packet.len());
            let sealing = Sealing {
                to: way.hop.endpoint,
                key: &way.session.ciphers.sealer,
                marks: Some(Marks {
                    is_relayed: way.hop.is_relay,
                    slot: way.session.terms.peer_slot,
                }),
                room: Esp::room_in(way.longest_datagram.into()),
            };
            let longest = sealing.room + packet.len() - self.payload(packet).0.len();
            let offload = fragment::fit_segments(packet, *offload, longest);
            self.seal(peer, packet, &offload, sealing, io);
        } else {
            let (to, key) = peer.route(self.is_control_packet(packet))?;
            let sealing = Sealing {
                to,
                key,
                marks: None,
                room: usize::MAX,
            };
            self.seal(peer, packet, offload, sealing, io);
        }
        Some(())
    }

    /// The part of a packet that is sent, and its next header.
    fn payload<'a>(&self, packet: &'a [u8]) -> (&'a [u8], u8) {
        if self.is_ordinary(packet) {
            (&packet[IP_HEADER..], packet[9])
        } else {
            (packet, IPV4)
        }
    }

    fn seal(
        &self,
        peer: &Peer,
        packet: &mut [u8],
        offload: &Offload,
        sealing: Sealing,
        io: &mut Io,
    ) {
        let Sealing {
            to,
            key,
            marks,
            room,
        } = sealing;
        // Drawn after the packet was read: a snapshot that has these bits has the packet, too.
        let random = match key.kind() {
            KeyKind::Shared => Some(0),
            _ => fresh_random(),
        };
        let Some(mut random) = random else {
            return;
        };
        peer.count_sent(packet.len());
        let mut emit = |data: &[u8], next_header| {
            let Some(number) = peer.next_number(&self.counters) else {
                return;
            };
            random = random.wrapping_add(1);
            let random = marks.map_or(random, |marks| marks.over(random));
            io.push(to, Esp::sealed_len(data.len()), |sealed| {
                key.seal_salted((number, random), data, next_header, sealed)
            });
        };
        let checksums = Checksums::Unfinished {
            vxlan_port: self.vxlan_port,
        };
        segments(packet, offload, checksums, |packet| {
            let (data, next_header) = self.payload(packet);
            if data.len() <= room {
                emit(data, next_header);
            } else {
                fragment::split(packet, room, peer.next_fragment_id(), |part| {
                    emit(part, IPV4)
                });
            }
        });
    }

    /// Keeps a packet until its receiver can be reached.
    fn hold(&self, packet: Packet, now: Instant) {
        let dropped = if packet.is_too_old(now) {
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
    fn send_waiting(&self, io: &mut Io) {
        for mut packet in self.waiting.take() {
            match packet.origin {
                Origin::Host(from) => self.pass_on(&packet.data, from, io),
                Origin::Device(offload) => {
                    if self
                        .try_send(packet.to, &mut packet.data, &offload, io)
                        .is_none()
                    {
                        self.hold(packet, io.now);
                    }
                }
            }
        }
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
        from: Endpoint,
        io: &mut Io,
    ) -> Option<Range<usize>> {
        let packet = buffer.get_mut(datagram.clone())?;
        let (sender, opened) = match &self.swarm {
            Some(swarm) => self.open_in_swarm(swarm, packet, from, io)?,
            None => self.open_with_given_keys(packet, from.address(), io)?,
        };
        let data = datagram.start + opened.data.start..datagram.start + opened.data.end;
        if opened.next_header == IPV4 {
            let inner = &buffer[data.clone()];
            let ends = [sender.octets(), self.address.octets()];
            let is_valid = inner.get(12..20)? == ends.as_flattened() && inner[0] >> 4 == 4;
            return is_valid.then_some(data);
        }
        put_header_back(buffer, data, opened.next_header, sender, self.address)
    }

    /// The receiver and the sender that a packet's SPI names.
    fn ends(&self, packet: &[u8]) -> Option<[Ipv4Addr; 2]> {
        let [a, b, ..] = self.address.octets();
        let [c, d, e, f] = *packet.first_chunk()?;
        Some([[a, b, c, d].into(), [a, b, e, f].into()])
    }

    /// Returns the sender and the data, if the packet has any for the device.
    fn open_in_swarm(
        &self,
        swarm: &Swarm,
        packet: &mut [u8],
        from: Endpoint,
        io: &mut Io,
    ) -> Option<(Ipv4Addr, Opened)> {
        let [receiver, sender] = self.ends(packet)?;
        if receiver != self.address {
            if Marks::of(packet).is_relayed {
                self.pass_on(packet, from, io);
            }
            return None;
        }
        let outcome = swarm.receive(sender, packet, from, io);
        if outcome.opens_way {
            self.send_waiting(io);
        }
        Some((sender, outcome.data?))
    }

    /// The same with the keys of the daemon.
    fn open_with_given_keys(
        &self,
        packet: &mut [u8],
        from: SocketAddr,
        io: &mut Io,
    ) -> Option<(Ipv4Addr, Opened)> {
        let now = io.now;
        let spi = u32::from_be_bytes(*packet.first_chunk()?);
        let Some((peer, openers)) = self.openers.get(&spi) else {
            if let IpAddr::V4(host) = from.ip()
                && let Some(peer) = self.peers.get(&host)
            {
                peer.count_dropped(Reason::UnknownKey);
            }
            self.pass_on(packet, from.into(), io);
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
            match peer.handle_message(&message, &self.counters, io) {
                Next::Nothing => {}
                Next::Poll => peer.poll(&[], &self.counters, io),
                Next::SendWaiting => self.send_waiting(io),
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
            peer.poll(&[], &self.counters, io);
        }
        Some((peer.address, opened))
    }

    /// The link to the receiver of a packet to relay, if the sender is known to be at `from`.
    fn next_hop(
        &self,
        now: Instant,
        sender: Ipv4Addr,
        receiver: Ipv4Addr,
        from: Endpoint,
    ) -> Option<Endpoint> {
        let link = self.peers.get(&receiver)?.paths().link()?;
        if !self
            .peers
            .get(&sender)?
            .paths()
            .is_alive(now, Route::At(from))
        {
            return None;
        }
        link.route.endpoint()
    }

    /// Passes on a packet between two peers. Only directly to the receiver, so that no packet goes in circles.
    fn pass_on(&self, packet: &[u8], from: Endpoint, io: &mut Io) {
        if !self.relay {
            return;
        }
        let peers = self
            .ends(packet)
            .map(|ends| ends.map(|end| self.peers.get(&end)));
        let Some([Some(receiver), Some(sender)]) = peers else {
            return;
        };
        let now = io.now;
        if let Some(link) = self.next_hop(now, sender.address, receiver.address, from) {
            io.push(link, packet.len(), |copy| {
                copy.copy_from_slice(packet);
                Some(())
            });
        } else if self.is_in_handover(now) {
            let packet = Packet {
                to: receiver.address,
                origin: Origin::Host(from),
                data: packet.to_vec(),
                since: now,
            };
            self.hold(packet, now);
        } else if sender.paths().is_alive(now, Route::At(from))
            && let Some(swarm) = &self.swarm
        {
            swarm.handle_missing_link(now, sender.address, receiver.address);
        }
    }

    /// Checks all paths. Must be called about once a second, and in a swarm each [`TICK`].
    pub fn poll(&self, io: &mut Io) {
        self.counters.keep_reserved();
        self.send_waiting(io);
        io.flush();
        if let Some(swarm) = &self.swarm {
            return swarm.poll(io);
        }
        if !self.is_in_handover(io.now) {
            self.peers.values().for_each(|peer| peer.end_handover());
        }
        let relays = self.relays();
        for peer in self.peers.values() {
            peer.poll(&relays, &self.counters, io);
        }
    }

    pub fn status(&self) -> Status {
        if let Some(swarm) = &self.swarm {
            return Status {
                peers: swarm.status(Instant::now()),
                ..Status::default()
            };
        }
        let mut peers: Vec<_> = self.peers.values().map(|peer| peer.status()).collect();
        peers.sort_by_key(|peer| peer.address);
        let key = self.key.map(|(tag, since)| KeyStatus {
            tag,
            age: since.elapsed(),
        });
        Status {
            key,
            peers,
            ..Status::default()
        }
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
