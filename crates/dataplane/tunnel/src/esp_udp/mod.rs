//! Encrypted packets between hosts.
//!
//! ```text
//!   IP header (20)  data      becomes    SPI …  data  …  next header: the protocol         (transport mode)
//!   any other IP packet       becomes    SPI …  the whole packet  …  next header: IPv4     (tunnel mode)
//! ```
//!
//! An ordinary IP header says nothing that the receiver does not know: the SPI stands for both addresses. So it is left out.
//!
//! In a swarm or mesh, an SPI consists of the numbers of the receiver and the sender. A packet for another host is passed on to that host as
//! it is, if its sender is a peer, too.

mod outcome;
mod overlay;
mod swarm;

use std::collections::HashMap;
use std::net::Ipv4Addr;
use std::ops::Range;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use anyhow::Result;

use crate::checksum::Sum;
use crate::config::{self, KeyKind, Status};
use crate::counter::Counters;
use crate::endpoints::Route;
use crate::esp::{Esp, IPV4, Marks};
use crate::fragment;
use crate::gso::{Checksums, segments};
use crate::layout::{UDP, number};
use crate::offload::Offload;
use crate::peer::{Peer, Reason};
use crate::sys::fresh_random;
use crate::waiting::{Origin, Packet, Waiting};
use crate::wire::{Endpoint, Io};
use outcome::Outcome;
use overlay::Overlay;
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
    pub counters: Arc<Counters>,
    vxlan_port: Option<u16>,
    peers: HashMap<Ipv4Addr, Arc<Peer>>,
    waiting: Arc<Waiting>,
    /// When the handover from a former process ends.
    handover: OnceLock<Instant>,
    protocol: Protocol,
}

/// The part that has the keys and sends the pings.
enum Protocol {
    Overlay(Overlay),
    Swarm(Box<Swarm>),
}

/// How a packet of the device is sent.
struct Sealing<'a> {
    to: Endpoint,
    key: &'a Esp,
    marks: Option<Marks>,
    /// The most data in one ESP packet.
    room: usize,
}

impl EspUdp {
    /// `port` is that of the UDP socket.
    pub fn of_swarm(
        config: &config::Swarm,
        prologue: &[u8],
        port: u16,
        vxlan_port: Option<u16>,
        former: Option<&Self>,
    ) -> Result<Self> {
        let counters = match former {
            Some(former) => former.counters.clone(),
            None => Arc::new(Counters::without_limit(&config.counter)?),
        };
        let former_swarm = former.and_then(Self::swarm);
        let swarm = Swarm::new(config, prologue, port, counters.clone(), former_swarm);
        Ok(Self {
            address: config.address,
            relay: config.relay_rank.is_some(),
            counters,
            vxlan_port,
            peers: swarm.peers(),
            waiting: former.map_or_default(|former| former.waiting.clone()),
            handover: former.map_or_default(|former| former.handover.clone()),
            protocol: Protocol::Swarm(Box::new(swarm)),
        })
    }

    pub fn of_overlay(
        config: &config::Overlay,
        vxlan_port: Option<u16>,
        former: Option<&Self>,
    ) -> Result<Self> {
        let counters = match former {
            Some(former) => former.counters.clone(),
            None => Arc::new(Counters::open(&config.counter)?),
        };
        let former_overlay = former.and_then(|former| match &former.protocol {
            Protocol::Overlay(overlay) => Some(overlay),
            Protocol::Swarm(_) => None,
        });
        let overlay = Overlay::new(config, counters.clone(), former_overlay)?;
        Ok(Self {
            address: config.address,
            relay: false,
            counters,
            vxlan_port,
            peers: overlay.peers(),
            waiting: former.map_or_default(|former| former.waiting.clone()),
            handover: OnceLock::new(),
            protocol: Protocol::Overlay(overlay),
        })
    }

    pub fn swarm(&self) -> Option<&Swarm> {
        match &self.protocol {
            Protocol::Swarm(swarm) => Some(swarm),
            Protocol::Overlay(_) => None,
        }
    }

    /// Continues the work of a process that has just stopped: packets to pass on wait until the
    /// peers have answered.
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
        if let Some(swarm) = self.swarm() {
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
        match &self.protocol {
            Protocol::Swarm(swarm) => {
                let peer = self.peers.get(&to)?;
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
            }
            Protocol::Overlay(overlay) => {
                let (peer, to, key) = overlay.way(to)?;
                let sealing = Sealing {
                    to,
                    key,
                    marks: None,
                    room: usize::MAX,
                };
                self.seal(peer, packet, offload, sealing, io);
            }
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
        let (sender, outcome) = match &self.protocol {
            Protocol::Swarm(swarm) => self.receive_in_swarm(swarm, packet, from, io)?,
            Protocol::Overlay(overlay) => overlay.receive(packet, from.address(), io)?,
        };
        if outcome.opens_way {
            self.send_waiting(io);
        }
        let opened = outcome.data?;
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

    /// Decrypts a packet in place and returns its sender, or passes it on.
    fn receive_in_swarm(
        &self,
        swarm: &Swarm,
        packet: &mut [u8],
        from: Endpoint,
        io: &mut Io,
    ) -> Option<(Ipv4Addr, Outcome)> {
        let [receiver, sender] = self.ends(packet)?;
        if receiver != self.address {
            if Marks::of(packet).is_relayed {
                self.pass_on(packet, from, io);
            }
            return None;
        }
        Some((sender, swarm.receive(sender, packet, from, io)))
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
            && let Some(swarm) = self.swarm()
        {
            swarm.handle_missing_link(now, sender.address, receiver.address);
        }
    }

    /// Checks all paths. Must be called about once a second, and in a swarm each [`TICK`].
    pub fn poll(&self, io: &mut Io) {
        self.counters.keep_reserved();
        self.send_waiting(io);
        io.flush();
        match &self.protocol {
            Protocol::Swarm(swarm) => swarm.poll(io),
            Protocol::Overlay(overlay) => overlay.poll(io),
        }
    }

    pub fn status(&self) -> Status {
        match &self.protocol {
            Protocol::Swarm(swarm) => Status {
                peers: swarm.status(Instant::now()),
                ..Status::default()
            },
            Protocol::Overlay(overlay) => overlay.status(),
        }
    }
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
