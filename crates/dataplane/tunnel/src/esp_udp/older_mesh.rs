//! Mesh protocol 2, for as long as a host of 0.3.0 or 0.4.0 is a member.
//!
//! All hosts then run both protocols on one socket, because an older host may be the only relay between two newer ones. Packets
//! take the current protocol wherever it has a path. Only the keys tell the two apart.

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, SocketAddr};
use std::ops::Range;
use std::sync::Arc;

use anyhow::Result;

use super::{EspUdp, IP_HEADER};
use crate::config::{self, Status};
use crate::counter::Counters;
use crate::endpoints::Route;
use crate::esp::Marks;
use crate::layout::TCP;
use crate::offload::Offload;
use crate::peer::{Peer, PeerConfig};
use crate::wire::{Endpoint, Io};

pub struct MixedMesh {
    pub current: EspUdp,
    pub older: EspUdp,
}

impl MixedMesh {
    pub fn send(&self, packet: &mut [u8], offload: &Offload, io: &mut Io) {
        let to = packet.get(16..).and_then(|rest| rest.first_chunk::<4>());
        let way = to.and_then(|to| self.current.swarm.as_ref()?.way(Ipv4Addr::from(*to)));
        match way {
            Some(_) => self.current.send(packet, offload, io),
            None => self.older.send(packet, offload, io),
        }
    }

    pub fn receive(
        &self,
        buffer: &mut [u8],
        datagram: Range<usize>,
        from: Endpoint,
        io: &mut Io,
    ) -> Option<Range<usize>> {
        let packet = buffer.get(datagram.clone())?;
        let [receiver, sender] = self.current.ends(packet)?;
        let can_relay =
            |protocol: &EspUdp| protocol.next_hop(io.now, sender, receiver, from).is_some();
        if from.is_tcp()
            || (Marks::of(packet).is_relayed && can_relay(&self.current) && !can_relay(&self.older))
        {
            return self.current.receive(buffer, datagram, from, io);
        }
        if receiver == self.current.address && self.current.peers.contains_key(&sender) {
            // A wrong key destroys the packet.
            let copy = packet.to_vec();
            if let Some(data) = self.current.receive(buffer, datagram.clone(), from, io) {
                return Some(data);
            }
            buffer[datagram.clone()].copy_from_slice(&copy);
        }
        self.older.receive(buffer, datagram, from, io)
    }

    pub fn poll(&self, io: &mut Io) {
        self.current.poll(io);
        self.older.poll(io);
    }

    pub fn status(&self) -> Status {
        Status {
            older: self.older.status().peers,
            ..self.current.status()
        }
    }
}

impl EspUdp {
    /// `former` is the framing before a change of the configuration.
    pub fn of_older_mesh(
        config: &config::Mesh,
        counters: Arc<Counters>,
        vxlan_port: Option<u16>,
        former: Option<&Self>,
    ) -> Result<Self> {
        let peers = config.older.iter().map(|peer| {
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
        let framing = Self::build(
            config.hosts.address,
            || Ok(counters),
            peers,
            vxlan_port,
            former,
        )?;
        Ok(Self {
            relay: true,
            control_port: Some(config.hosts.tcp_port),
            ..framing
        })
    }

    pub(super) fn is_control_packet(&self, packet: &[u8]) -> bool {
        self.is_ordinary(packet) && self.is_control(packet[9], &packet[IP_HEADER..])
    }

    /// Whether the payload of an IP packet belongs to a TLS connection between the daemons.
    pub(super) fn is_control(&self, protocol: u8, payload: &[u8]) -> bool {
        let mut ports = payload.as_chunks().0.iter().take(2);
        let is_used = |port: u16| ports.any(|used| *used == port.to_be_bytes());
        protocol == TCP && self.control_port.is_some_and(is_used)
    }

    /// Whether an address from which a peer's packet came is another host's. That host may pass packets on before it has
    /// answered a ping.
    pub(super) fn is_relay(&self, sender: &Peer, from: SocketAddr) -> bool {
        let own = sender.paths().origin(from);
        let mut peers = self.peers.values();
        peers.any(|peer| peer.paths().origin(from) > own)
    }

    /// The hosts of a mesh that may relay. Those that do so for some peer come first.
    pub(super) fn relays(&self) -> Vec<Route> {
        if !self.relay {
            return Vec::new();
        }
        let paths = self.peers.values().filter_map(|peer| peer.current());
        let (relayed, mut direct): (Vec<_>, Vec<_>) = paths.partition(|path| path.relayed);
        let proven: BTreeSet<_> = relayed.iter().map(|path| path.route).collect();
        direct.sort_by_key(|path| path.round_trip);
        let mut relays = crate::relays::near_and_far(&direct);
        relays.sort_by_key(|path| !proven.contains(&path.route));
        relays.iter().map(|path| path.route).collect()
    }
}
