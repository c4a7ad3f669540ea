//! Internals that the fuzz targets need. Not for other users.

use std::cell::RefCell;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::ops::Range;
use std::time::{Duration, Instant};

use anyhow::Result;

use crate::config::{self, Association, Config, Status, SwarmKey};
use crate::framing::Framing;
use crate::gro::Merger;
use crate::offload::{HEADER, Offload};
use crate::pump::HEADROOM;
use crate::wire::{Endpoint, Io, Outgoing, Wire};

/// Returns the key for packets from one host of an overlay network to another.
pub fn association(key: &SwarmKey, from: Ipv4Addr, to: Ipv4Addr) -> Association {
    key.association(from, to)
}

/// Keeps datagrams instead of sending them.
#[derive(Default)]
struct Recorder(RefCell<Vec<Vec<u8>>>);

impl Wire for Recorder {
    fn transmit(&self, _: Endpoint, data: &[u8], size: usize) -> io::Result<()> {
        self.0
            .borrow_mut()
            .extend(data.chunks(size).map(<[u8]>::to_vec));
        Ok(())
    }

    fn transmit_with_ttl(&self, to: SocketAddr, datagram: &[u8], _: u8) -> io::Result<()> {
        self.transmit(to.into(), datagram, datagram.len())
    }

    fn connect(&self, _: SocketAddr) {}

    fn keep(&self, _: SocketAddr) {}

    fn set_source(&self, _: SocketAddr, _: IpAddr) {}
}

/// A tunnel without a device and without sockets.
pub struct Tunnel {
    framing: Framing,
    merger: Merger,
    wire: Recorder,
    now: Instant,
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
            merger: Merger::new(config.vxlan_port, true, true),
            wire: Recorder::default(),
            now: Instant::now(),
            out: Outgoing::new(),
        })
    }

    /// Lets time pass, and handles the timers.
    pub fn poll(&mut self, after: Duration) {
        self.now += after;
        self.framing
            .poll(&mut Io::new(self.now, &mut self.out, &self.wire));
    }

    /// Takes the datagrams that it has sent.
    pub fn sent(&self) -> Vec<Vec<u8>> {
        self.wire.0.take()
    }

    /// Encrypts any bytes as a message to another node of a swarm.
    pub fn seal_message(&self, to: Ipv4Addr, message: &[u8]) -> Option<Vec<u8>> {
        self.framing.swarm()?.seal_message(to, message)
    }

    /// Encrypts any bytes as data for another node of a swarm or mesh.
    pub fn seal_data(&self, to: Ipv4Addr, data: &[u8], next_header: u8) -> Option<Vec<u8>> {
        self.framing.swarm()?.seal_data(to, data, next_header)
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
            let io = &mut Io::new(self.now, &mut self.out, &self.wire);
            self.framing.send(packet, &offload, io);
        }
        self.out.flush(&self.wire);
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
            let io = &mut Io::new(self.now, &mut self.out, &self.wire);
            if let Some(packet) = self.framing.receive(&mut buffer, range, from.into(), io) {
                self.merger.push(&mut buffer, packet, &mut write);
            }
        }
        self.merger.flush(&mut buffer, &mut write);
        self.out.flush(&self.wire);
        packets
    }
}
