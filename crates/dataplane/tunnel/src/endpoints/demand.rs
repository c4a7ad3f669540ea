//! How much a node of a swarm needs a peer.

use std::time::{Duration, Instant};

/// How long a packet, or any other need, keeps up the search for a path.
const NEEDED_FOR: Duration = Duration::from_secs(5);
/// How long a container's packet keeps a peer busy.
const BUSY_FOR: Duration = Duration::from_secs(30);
/// So many other packets within [`NEEDED_FOR`] are more than gossip's probes.
const TRICKLE: u32 = 30;

#[derive(Clone, Copy, Debug, Default)]
pub struct Demand {
    /// When the last packet of the device was sent.
    pub sent: Option<Instant>,
    /// Since when packets are counted, and their number.
    counted: Option<(Instant, u32)>,
    /// When the last packet of a container was sent.
    pub carried: Option<Instant>,
    busy_until: Option<Instant>,
    link_until: Option<Instant>,
}

impl Demand {
    /// Notes a packet of the device. Returns whether the demand has grown.
    pub fn handle_packet(&mut self, now: Instant, is_of_container: bool) -> bool {
        let before = [self.is_needed(now), self.has_traffic(now)];
        self.sent = Some(now);
        if is_of_container {
            self.carried = Some(now);
            self.busy_until = Some(now + BUSY_FOR);
        } else {
            self.counted
                .take_if(|(since, _)| now >= *since + NEEDED_FOR);
            let (_, count) = self.counted.get_or_insert((now, 0));
            *count += 1;
            if *count >= TRICKLE {
                self.want_best_path(now);
            }
        }
        before != [true, self.has_traffic(now)]
    }

    pub fn want_best_path(&mut self, now: Instant) {
        self.busy_until = self.busy_until.max(Some(now + NEEDED_FOR));
    }

    pub fn want_link(&mut self, now: Instant) {
        self.link_until = Some(now + NEEDED_FOR);
    }

    /// Whether any path, and a session, are needed.
    pub fn is_needed(&self, now: Instant) -> bool {
        self.is_busy(now) || self.sent.is_some_and(|at| now < at + NEEDED_FOR)
    }

    /// Whether the peer is busy because of packets, and not only probed.
    pub fn has_traffic(&self, now: Instant) -> bool {
        self.carried.is_some_and(|at| now < at + BUSY_FOR)
            || self
                .counted
                .is_some_and(|(since, count)| count >= TRICKLE && now < since + NEEDED_FOR)
    }

    /// Whether the best path is worth looking for and keeping.
    pub fn is_busy(&self, now: Instant) -> bool {
        self.busy_until.is_some_and(|end| now < end)
    }

    /// Whether a path without a relay is needed, because one of the two nodes relays.
    pub fn needs_link(&self, now: Instant) -> bool {
        self.link_until.is_some_and(|end| now < end)
    }
}
