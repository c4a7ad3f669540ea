//! Packets to hosts that do not answer yet.
//!
//! The first packets of a container often come before its host and the others have found each other. As with ARP, the latest of
//! them wait a moment.

use std::collections::{BTreeMap, VecDeque};
use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::offload::Offload;
use crate::wire::Endpoint;

/// How many packets wait, for all hosts together.
pub const MOST: usize = 512;
const MOST_BYTES: usize = 2 << 20;
const LONGEST: Duration = Duration::from_secs(5);

pub struct Packet {
    pub to: Ipv4Addr,
    pub origin: Origin,
    pub data: Vec<u8>,
    pub since: Instant,
}

pub enum Origin {
    Device(Offload),
    /// Another host has sent it, for this one to pass it on.
    Host(Endpoint),
}

impl Packet {
    pub fn is_too_old(&self, now: Instant) -> bool {
        now - self.since > LONGEST
    }
}

#[derive(Default)]
pub struct Waiting(Mutex<Queue>);

#[derive(Default)]
struct Queue {
    packets: VecDeque<Packet>,
    bytes: usize,
    counts: BTreeMap<Ipv4Addr, usize>,
}

impl Queue {
    /// Removes the oldest packet of the host with the most, so that a flood to a dead host does
    /// not displace the first packets to others.
    fn evict(&mut self) -> Option<Packet> {
        let (&host, count) = self.counts.iter_mut().max_by_key(|(_, count)| **count)?;
        *count -= 1;
        if *count == 0 {
            self.counts.remove(&host);
        }
        let oldest = self.packets.iter().position(|packet| packet.to == host)?;
        self.packets.remove(oldest)
    }
}

impl Waiting {
    /// Returns the packets that have to make room.
    pub fn push(&self, packet: Packet) -> Vec<Packet> {
        let mut queue = self.0.lock();
        queue.bytes += packet.data.len();
        *queue.counts.entry(packet.to).or_default() += 1;
        queue.packets.push_back(packet);
        let mut dropped = Vec::new();
        while (queue.packets.len() > MOST || queue.bytes > MOST_BYTES)
            && let Some(oldest) = queue.evict()
        {
            queue.bytes -= oldest.data.len();
            dropped.push(oldest);
        }
        dropped
    }

    pub fn take(&self) -> VecDeque<Packet> {
        std::mem::take(&mut *self.0.lock()).packets
    }
}
