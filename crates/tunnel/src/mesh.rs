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
use std::sync::Arc;
use std::time::Instant;

use anyhow::{Result, bail};

use crate::checksum::Sum;
use crate::config::{self, KeyStatus, Status};
use crate::counter::Counters;
use crate::esp::{self, Esp, IPV4};
use crate::offload::Offload;
use crate::peer::{Peer, PeerConfig, Reason};
use crate::segment::{Checksums, segments};
use crate::udp::{Outgoing, Udp};
use crate::waiting::{Packet, Waiting};

pub const IP_HEADER: usize = 20;
const DONT_FRAGMENT: u8 = 0x40;
const TTL: u8 = 64;

pub struct Mesh {
    address: Ipv4Addr,
    /// Whether packets between other hosts are passed on.
    relay: bool,
    counters: Arc<Counters>,
    checksums: Checksums,
    peers: HashMap<Ipv4Addr, Arc<Peer>>,
    /// The keys of packets to this host, with their senders.
    openers: HashMap<u32, (Arc<Peer>, Esp)>,
    /// In an overlay: the tag of the key that encrypts, and since when it does.
    key: Option<(u32, Instant)>,
    waiting: Arc<Waiting>,
}

impl Mesh {
    /// `former` is the mesh before a change of the configuration.
    pub fn new(
        config: &config::Mesh,
        vxlan_port: Option<u16>,
        former: Option<&Self>,
    ) -> Result<Self> {
        let peers = config.peers.iter().map(|peer| PeerConfig {
            address: peer.address,
            send: peer.send.clone(),
            receive: vec![peer.receive.clone()],
            endpoints: peer.endpoints.iter().copied().collect(),
        });
        let mesh = Self::build(config.address, &config.counter, peers, vxlan_port, former)?;
        Ok(Self {
            relay: true,
            ..mesh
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
            send: primary.association(own, *host),
            receive: keys.iter().map(|key| key.association(*host, own)).collect(),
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
            for association in &config.receive {
                let opener = Esp::new(association)?;
                openers.insert(association.spi, (peer.clone(), opener));
            }
            peers.insert(config.address, peer);
        }
        Ok(Self {
            address,
            relay: false,
            checksums: Checksums::Unfinished { vxlan_port },
            counters,
            peers,
            openers,
            key: None,
            waiting: former.map_or_else(Arc::default, |former| former.waiting.clone()),
        })
    }

    pub fn send(&self, packet: &mut [u8], offload: &Offload, out: &mut Outgoing, socket: &Udp) {
        let destination = packet.get(16..).and_then(|rest| rest.first_chunk::<4>());
        let Some(destination) = destination.filter(|_| packet[0] >> 4 == 4) else {
            return;
        };
        let to = Ipv4Addr::from(*destination);
        let peer = self.peers.get(&to);
        let Some((peer, path)) = peer.and_then(|peer| Some((peer, peer.current()?))) else {
            return self.hold(Packet {
                to,
                offload: *offload,
                data: packet.to_vec(),
                since: Instant::now(),
            });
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
            let len = Esp::sealed_len(data.len());
            out.push(socket, path.address, len, |sealed| {
                peer.sealer.seal(number, data, next_header, sealed)
            });
        });
    }

    /// Keeps a packet until its receiver can be reached.
    fn hold(&self, packet: Packet) {
        let dropped = match packet.is_too_old() {
            true => Some(packet),
            false => self.waiting.push(packet),
        };
        if let Some(peer) = dropped.and_then(|packet| self.peers.get(&packet.to)) {
            peer.count_dropped(Reason::Unreachable);
        }
    }

    /// Sends the packets whose receivers can be reached by now.
    fn send_waiting(&self, socket: &Udp) {
        let packets = self.waiting.take();
        if packets.is_empty() {
            return;
        }
        let mut out = Outgoing::new();
        for mut packet in packets {
            let peer = self.peers.get(&packet.to);
            match peer.and_then(|peer| peer.current()) {
                Some(_) => self.send(&mut packet.data, &packet.offload, &mut out, socket),
                None => self.hold(packet),
            }
        }
        out.flush(socket);
    }

    /// Whether the receiver can write this packet's IP header itself.
    fn is_ordinary(&self, packet: &[u8]) -> bool {
        let fragment = packet[6] & !DONT_FRAGMENT != 0 || packet[7] != 0;
        packet[0] == 0x45 && !fragment && packet[12..16] == self.address.octets()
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
        let Some((peer, opener)) = self.openers.get(&spi) else {
            if let IpAddr::V4(host) = from.ip()
                && let Some(peer) = self.peers.get(&host)
            {
                peer.count_dropped(Reason::UnknownKey);
            }
            return self.pass_on(packet, spi, from, (out, socket));
        };
        let number = esp::number(packet)?;
        let Some((opened, is_new)) = peer.open(opener, packet, now) else {
            peer.count_dropped(Reason::Forged);
            return None;
        };
        if opened.next_header == esp::NONE {
            let from = (from, self.is_relay(peer.address, from));
            let message = &packet[opened.data];
            if peer.handle_message(message, number, from, &self.counters, (out, socket)) {
                peer.poll(&[], &self.counters, socket);
            }
            return None;
        }
        if !is_new {
            peer.count_dropped(Reason::Repeated);
            return None;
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
    fn pass_on(
        &self,
        packet: &[u8],
        spi: u32,
        from: SocketAddr,
        (out, socket): (&mut Outgoing, &Udp),
    ) -> Option<Range<usize>> {
        let peer = |number: u32| {
            let network = self.address.to_bits() & 0xffff_0000;
            self.peers
                .get(&Ipv4Addr::from(network | number))
                .filter(|_| self.relay)
        };
        let (receiver, sender) = (peer(spi >> 16)?, peer(spi & 0xffff)?);
        let path = receiver.current()?;
        if !path.relayed && sender.paths().is_alive(Instant::now(), from) {
            out.push(socket, path.address, packet.len(), |copy| {
                copy.copy_from_slice(packet);
                Some(())
            });
        }
        None
    }

    /// Whether an address from which a peer's packet came is another host's.
    fn is_relay(&self, sender: Ipv4Addr, from: SocketAddr) -> bool {
        let mut others = self.peers.values().filter(|peer| peer.address != sender);
        others.any(|other| {
            let current = other.current();
            current.is_some_and(|current| !current.relayed && current.address == from)
        })
    }

    /// Checks all paths. Must be called about once a second.
    pub fn poll(&self, socket: &Udp) {
        self.counters.keep_reserved();
        self.send_waiting(socket);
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
#[path = "mesh_tests.rs"]
mod tests;
