//! Path MTU discovery by padded probes, which needs no ICMP: a core without I/O.
//!
//! Sizes are those of UDP payloads. Each round of a search probes the largest size that has
//! arrived plus 4, 8, 16 … bytes. The result is checked while data flows, as paths can shrink.

use std::time::{Duration, Instant};

/// Fits into 1,280 bytes with IPv6. It is assumed until more is known.
pub const BASE: u16 = 1232;
const SMALLEST: u16 = 512;
const ETHERNET: u16 = 1500;
const JUMBO: u16 = 9000;
/// So many rounds without an answer end a search, or refute its result.
const TRIES: u8 = 3;
const ANSWER_MARGIN: Duration = Duration::from_millis(200);
const CHECK_EVERY: Duration = Duration::from_secs(3);
const IDLE_CHECK_EVERY: Duration = Duration::from_secs(60);
const SEARCH_EVERY: Duration = Duration::from_secs(300);

#[derive(Default)]
pub struct Mtu {
    /// Tells the answers to this search from those on a former path.
    pub epoch: u8,
    /// Data flows and [`Self::poll`] is being called, so a path that shrinks is soon noticed.
    pub is_watched: bool,
    /// Not even the smallest probe of the last search has arrived. The caller resets this.
    pub has_lost_all: bool,
    arrived: u16,
    /// When the search ended.
    settled: Option<Instant>,
    /// A search has ended before the present one, so the path may be narrower than [`BASE`].
    is_repeated: bool,
    probed: Option<Instant>,
    unanswered: u8,
}

impl Mtu {
    pub fn reset(&mut self) {
        *self = Self {
            epoch: self.epoch.wrapping_add(1),
            ..Self::default()
        };
    }

    pub fn measured(&self) -> Option<u16> {
        (self.settled.is_some() || self.is_repeated).then_some(self.arrived)
    }

    /// The longest datagram to send.
    pub fn limit(&self) -> u16 {
        let limit = self.measured().unwrap_or(self.arrived.max(BASE));
        if self.is_watched {
            limit
        } else {
            limit.min(BASE)
        }
    }

    pub fn handle_answer(&mut self, epoch: u8, size: u16) {
        if epoch == self.epoch && (self.arrived.max(SMALLEST)..=JUMBO).contains(&size) {
            self.arrived = size;
            self.unanswered = 0;
        }
    }

    /// Returns the sizes to probe now. `device` is the MTU of this host's interface, and `headers`
    /// the length of the IP and UDP headers.
    pub fn poll(
        &mut self,
        now: Instant,
        round_trip: Duration,
        device: u32,
        headers: u16,
    ) -> Vec<u16> {
        let largest = (device.clamp(ETHERNET.into(), JUMBO.into()) as u16 - headers) / 4 * 4;
        if self.arrived >= largest {
            self.settled = Some(now);
        }
        let pause = if self.settled.is_some() && self.unanswered == 0 {
            if self.is_watched {
                CHECK_EVERY
            } else {
                IDLE_CHECK_EVERY
            }
        } else {
            round_trip + ANSWER_MARGIN
        };
        if self.probed.is_some_and(|at| now < at + pause) {
            return Vec::new();
        }
        if self.unanswered >= TRIES {
            self.unanswered = 0;
            let has_lost_all = self.arrived == 0;
            if self.settled.replace(now).is_some() || has_lost_all {
                self.reset();
                self.has_lost_all = has_lost_all;
            }
        }
        if self.settled.is_some_and(|at| now >= at + SEARCH_EVERY) {
            self.settled = None;
            self.is_repeated = true;
        }
        self.probed = Some(now);
        self.unanswered += 1;
        if self.settled.is_some() {
            return vec![self.arrived];
        }
        let mut sizes = if self.arrived == 0 {
            vec![SMALLEST, 1280 - headers, ETHERNET - headers]
        } else {
            (2..13).map(|bit| self.arrived + (1 << bit)).collect()
        };
        sizes.retain(|size| *size < largest);
        sizes.push(largest);
        sizes
    }
}
