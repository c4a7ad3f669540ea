//! The data of the failure detector: the probe in progress and the pings that wait for an answer.

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    time::{Duration, Instant},
};

use rand::{RngExt, rngs::StdRng};

/// memberlist's `ProbeInterval`.
pub const PROBE_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub struct Prober {
    /// Names that are still to be probed in this pass over all members.
    pub round: Vec<String>,
    pub next: Instant,
    /// The factor by which probes are rarer and wait longer than memberlist's on a LAN.
    pub slowdown: u32,
    /// How much longer a suspect may stay silent if its host accepts connections.
    pub respite: Duration,
    pub current: Option<Probe>,
    /// Pings sent for other nodes, by the sequence number that we used.
    pub forwarded_pings: BTreeMap<u32, ForwardedPing>,
    /// Pings to members that missed a probe, by sequence number: the member's name and when to forget the ping.
    pub recheck_pings: BTreeMap<u32, (String, Instant)>,
}

#[derive(Debug)]
pub struct Probe {
    pub seq: u32,
    pub target: String,
    /// When to send indirect pings; `None` once they are sent.
    pub indirect_at: Option<Instant>,
    pub deadline: Instant,
    pub expected_nacks: u32,
    pub nacks: u32,
    pub stream_acked: bool,
}

/// A ping that this node sent because another node asked for it.
#[derive(Debug)]
pub struct ForwardedPing {
    pub origin: SocketAddr,
    pub origin_seq: u32,
    /// Whether the origin wants to be told if the target does not answer.
    pub nack: bool,
    pub deadline: Instant,
}

impl Prober {
    pub fn new(now: Instant, rng: &mut StdRng) -> Self {
        Self {
            round: Vec::new(),
            next: now + PROBE_INTERVAL.mul_f64(rng.random()),
            slowdown: 1,
            respite: Duration::ZERO,
            current: None,
            forwarded_pings: BTreeMap::new(),
            recheck_pings: BTreeMap::new(),
        }
    }

    /// Inserts a new member at a random place in the current pass.
    pub fn add(&mut self, rng: &mut StdRng, name: &str) {
        let at = rng.random_range(0..=self.round.len());
        self.round.insert(at, name.to_owned());
    }
}
