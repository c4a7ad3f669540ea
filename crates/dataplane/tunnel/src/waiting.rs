//! Packets to hosts that do not answer yet.
//!
//! The first packets of a container often come before its host and the others have found each other. As with ARP, the latest of
//! them wait a moment.

use std::collections::VecDeque;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use crate::offload::Offload;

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
    Host(SocketAddr),
}

impl Packet {
    pub fn is_too_old(&self) -> bool {
        self.since.elapsed() > LONGEST
    }
}

#[derive(Default)]
pub struct Waiting(Mutex<Queue>);

#[derive(Default)]
struct Queue {
    packets: VecDeque<Packet>,
    bytes: usize,
}

impl Waiting {
    /// Returns the oldest packets if they have to make room.
    pub fn push(&self, packet: Packet) -> Vec<Packet> {
        let mut queue = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        queue.bytes += packet.data.len();
        queue.packets.push_back(packet);
        let mut dropped = Vec::new();
        while (queue.packets.len() > MOST || queue.bytes > MOST_BYTES)
            && let Some(oldest) = queue.packets.pop_front()
        {
            queue.bytes -= oldest.data.len();
            dropped.push(oldest);
        }
        dropped
    }

    pub fn take(&self) -> VecDeque<Packet> {
        std::mem::take(&mut *self.0.lock().unwrap_or_else(PoisonError::into_inner)).packets
    }
}
