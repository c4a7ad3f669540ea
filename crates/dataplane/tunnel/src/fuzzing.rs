//! Internals that the fuzz targets need. Not for other users.

use std::net::{Ipv4Addr, SocketAddr};
use std::ops::Range;
use std::time::Instant;

use anyhow::Result;

use crate::config::{self, Config, Status};
use crate::framing::Framing;
use crate::gro::Merger;
use crate::offload::{HEADER, Offload};
use crate::pump::HEADROOM;
use crate::udp::{Outgoing, Udp};

/// A tunnel without a device. It sends real datagrams, so all hosts that it hears of must be on loopback.
pub struct Tunnel {
    framing: Framing,
    merger: Merger,
    socket: Udp,
    out: Outgoing,
}

impl Tunnel {
    pub fn new(framing: config::Framing, vxlan_port: u16) -> Result<Self> {
        let config = Config {
            device: String::new(),
            netns: None,
            listen: (Ipv4Addr::LOCALHOST, 0).into(),
            vxlan_port: Some(vxlan_port),
            framing,
        };
        Ok(Self {
            framing: Framing::new(&config, None)?,
            merger: Merger::new(config.vxlan_port, true),
            socket: Udp::bind(config.listen)?,
            out: Outgoing::new(),
        })
    }

    pub fn poll(&self) {
        self.framing.poll(&self.socket);
    }

    pub fn status(&self) -> Status {
        self.framing.status()
    }

    /// Handles a packet of the device: an offload header, and what follows it.
    pub fn send(&mut self, packet: &[u8]) {
        let mut packet = packet.to_vec();
        if let Some((header, packet)) = packet.split_first_chunk_mut::<HEADER>()
            && let Some(offload) = Offload::parse(header)
        {
            let Self { framing, out, .. } = self;
            framing.send(packet, &offload, out, &self.socket);
        }
        self.out.flush(&self.socket);
    }

    /// Handles datagrams that have arrived together, and returns the packets for the device.
    pub fn receive(&mut self, datagrams: &[Vec<u8>], from: SocketAddr) -> Vec<Vec<u8>> {
        let mut packets = Vec::new();
        let mut write = |offload: &Offload, buffer: &[u8], parts: &[Range<usize>]| {
            offload.encode();
            let parts = parts.iter().flat_map(|part| &buffer[part.clone()]);
            packets.push(parts.copied().collect());
        };
        let mut buffer = vec![0; HEADROOM];
        buffer.extend(datagrams.concat());
        let mut start = HEADROOM;
        for datagram in datagrams {
            let range = start..start + datagram.len();
            start = range.end;
            let reply = (&mut self.out, &self.socket);
            let now = Instant::now();
            if let Some(packet) = { &self.framing }.receive(&mut buffer, range, from, now, reply) {
                self.merger.push(&mut buffer, packet, &mut write);
            }
        }
        self.merger.flush(&mut buffer, &mut write);
        self.out.flush(&self.socket);
        packets
    }
}
