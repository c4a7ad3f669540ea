//! Limits the replies to messages that may be recordings, which anybody can send from any address.

use std::time::{Duration, Instant};

const PERIOD: Duration = Duration::from_secs(1);
/// Enough for the pings of a search that overtake each other.
const PER_PERIOD: u8 = 16;

#[derive(Default)]
pub struct Replays {
    highest: u64,
    /// Since when messages are counted, and their number.
    counted: Option<(Instant, u8)>,
}

impl Replays {
    /// Whether to handle a message that the replay window has not accepted. Numbers that go up
    /// always pass, so that recordings cannot crowd out a peer that has no window yet.
    pub fn admit(&mut self, now: Instant, number: u64) -> bool {
        if number > self.highest {
            self.highest = number;
            return true;
        }
        self.counted.take_if(|(since, _)| now >= *since + PERIOD);
        let (_, count) = self.counted.get_or_insert((now, 0));
        *count = count.saturating_add(1);
        *count <= PER_PERIOD
    }
}
