//! Encrypted packets to and from the swarm's hosts that run Docker's daemon: ESP without UDP, in transport mode, as their kernel
//! sends and expects it.
//!
//! Both directions between two hosts use the swarm's keys themselves. The SPI, a hash of the addresses and the key's tag, is also the
//! salt.

use std::collections::HashMap;
use std::net::Ipv4Addr;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use anyhow::{Result, bail};
use parking_lot::Mutex;

use crate::config::{self, PeerStatus, Status};
use crate::counter::Counters;
use crate::esp::{self, ShortEsp};
use crate::esp_udp::{IP_HEADER, put_header_back};
use crate::gso::{Checksums, segments};
use crate::offload::Offload;
use crate::replay::Window;
use crate::wire::{Endpoint, Outgoing, Wire};

/// How many runs of sequence numbers are remembered for each key.
const RUNS: usize = 64;

pub struct DockerEsp {
    address: Ipv4Addr,
    counters: Arc<Counters>,
    /// The number of the next packet, whatever its key is.
    next: Arc<AtomicU64>,
    senders: HashMap<Ipv4Addr, Sender>,
    /// By SPI.
    receivers: HashMap<u32, Receiver>,
}

/// Packets to and from one host.
#[derive(Default)]
struct Traffic {
    sent_packets: AtomicU64,
    sent_bytes: AtomicU64,
    received_packets: AtomicU64,
    received_bytes: AtomicU64,
    forged: AtomicU64,
    repeated: AtomicU64,
}

fn add(counter: &AtomicU64, count: usize) {
    counter.fetch_add(count as u64, Ordering::Relaxed);
}

/// Encrypts packets to one host.
struct Sender {
    esp: ShortEsp,
    traffic: Arc<Traffic>,
    /// See [`config::SwarmKey::docker_mask`].
    mask: u64,
}

/// Decrypts packets from one host.
struct Receiver {
    from: Ipv4Addr,
    esp: ShortEsp,
    traffic: Arc<Traffic>,
    received: Arc<Mutex<Received>>,
}

impl DockerEsp {
    /// `former` is the state before a change of the configuration.
    pub fn new(config: &config::DockerEsp, former: Option<&Self>) -> Result<Self> {
        let (own, Some(primary)) = (config.address, config.keys.first()) else {
            bail!("there is no key");
        };
        let (counters, next) = match former {
            Some(former) => (former.counters.clone(), former.next.clone()),
            None => {
                let counters = Counters::open(&config.counter)?;
                let next = AtomicU64::new(counters.unused());
                (Arc::new(counters), Arc::new(next))
            }
        };
        let (mut senders, mut receivers) = (HashMap::new(), HashMap::new());
        for (host, hash) in &config.hosts {
            let known = former.and_then(|former| former.senders.get(host));
            let traffic = known.map_or_else(Arc::default, |sender| sender.traffic.clone());
            let sender = Sender {
                traffic: traffic.clone(),
                esp: ShortEsp::new(&primary.docker_association(own, *host, *hash))?,
                mask: primary.docker_mask(own, *host),
            };
            senders.insert(*host, sender);
            for key in &config.keys {
                let association = key.docker_association(*host, own, *hash);
                let spi = association.spi;
                let former = former.and_then(|former| former.receivers.get(&spi));
                let receiver = Receiver {
                    from: *host,
                    traffic: traffic.clone(),
                    esp: ShortEsp::new(&association)?,
                    received: former.map_or_else(Arc::default, |former| former.received.clone()),
                };
                receivers.insert(spi, receiver);
            }
        }
        Ok(Self {
            address: own,
            counters,
            next,
            senders,
            receivers,
        })
    }

    pub fn send(
        &self,
        packet: &mut [u8],
        offload: &Offload,
        out: &mut Outgoing,
        socket: &dyn Wire,
    ) {
        let destination = packet.get(16..).and_then(|rest| rest.first_chunk::<4>());
        // VXLAN devices send no other IP headers.
        let Some(destination) = destination.filter(|_| packet[0] == 0x45) else {
            return;
        };
        let host = Ipv4Addr::from(*destination);
        let Some(sender) = self.senders.get(&host) else {
            return;
        };
        segments(packet, offload, Checksums::Complete, |packet| {
            let (header, data) = packet.split_at(IP_HEADER);
            let number = self.next.fetch_add(1, Ordering::Relaxed);
            if !self.counters.claim(number) {
                return;
            }
            add(&sender.traffic.sent_packets, 1);
            add(&sender.traffic.sent_bytes, packet.len());
            let len = ShortEsp::sealed_len(data.len());
            out.push(socket, Endpoint::Udp((host, 0).into()), len, |sealed| {
                { &sender.esp }.seal(number ^ sender.mask, data, header[9], sealed)
            });
        });
    }

    /// `datagram` begins with the IP header.
    pub fn receive(&self, buffer: &mut [u8], datagram: Range<usize>) -> Option<Range<usize>> {
        let header = usize::from(buffer.get(datagram.start)? & 0xf) * 4;
        let start = datagram.start + header;
        let packet = buffer.get_mut(start..datagram.end)?;
        let spi = u32::from_be_bytes(*packet.first_chunk()?);
        let receiver = self.receivers.get(&spi)?;
        let sequence = u32::from_be_bytes(*packet.get(4..)?.first_chunk()?).into();
        let iv = esp::number(packet)?;
        let traffic = &receiver.traffic;
        let Some(opened) = receiver.esp.open(packet) else {
            add(&traffic.forged, 1);
            return None;
        };
        let mut received = receiver.received.lock();
        if !received.insert(iv ^ sequence, sequence) {
            add(&traffic.repeated, 1);
            return None;
        }
        add(&traffic.received_packets, 1);
        add(&traffic.received_bytes, opened.data.len());
        let data = start + opened.data.start..start + opened.data.end;
        put_header_back(
            buffer,
            data,
            opened.next_header,
            receiver.from,
            self.address,
        )
    }

    pub fn status(&self) -> Status {
        let count = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        let peers = self.senders.iter().map(|(address, sender)| {
            let traffic = &sender.traffic;
            let dropped = [("forged", &traffic.forged), ("repeated", &traffic.repeated)];
            let dropped = dropped.map(|(reason, dropped)| (reason.to_owned(), count(dropped)));
            PeerStatus {
                sent_packets: count(&traffic.sent_packets),
                sent_bytes: count(&traffic.sent_bytes),
                received_packets: count(&traffic.received_packets),
                received_bytes: count(&traffic.received_bytes),
                dropped: dropped
                    .into_iter()
                    .filter(|(_, count)| *count > 0)
                    .collect(),
                ..PeerStatus::new(*address)
            }
        });
        Status {
            tcp_error: None,
            key: None,
            peers: peers.collect(),
        }
    }

    /// Must be called about once a second.
    pub fn poll(&self) {
        self.counters.keep_reserved();
    }
}

/// The packets received under one key.
///
/// The kernel starts at sequence number 1 whenever Docker sets up the key, which it does again when it restarts. It then also draws a
/// random number, and the IV is that number XOR the sequence number. So it tells the runs apart.
#[derive(Default)]
struct Received {
    /// The run that was used last comes first.
    runs: Vec<(u64, Window)>,
}

impl Received {
    /// Returns whether the packet is new.
    fn insert(&mut self, run: u64, sequence: u64) -> bool {
        match self.runs.iter().position(|(known, _)| *known == run) {
            Some(at) => self.runs[..=at].rotate_right(1),
            None => {
                self.runs.truncate(RUNS - 1);
                self.runs.insert(0, (run, Window::after(0)));
            }
        }
        let window = &mut self.runs[0].1;
        let is_new = window.is_new(sequence);
        if is_new {
            window.insert(sequence);
        }
        is_new
    }
}

#[cfg(test)]
mod tests;
