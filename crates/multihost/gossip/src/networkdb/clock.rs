//! A Lamport clock.

/// Later times are rejected, so that one forged event cannot exhaust the clocks of all nodes.
pub const MAX_TIME: u64 = 1 << 62;

#[derive(Debug, Default)]
pub struct Clock(u64);

impl Clock {
    pub fn now(&self) -> u64 {
        self.0
    }

    /// Returns the time for a new event of this node.
    pub fn tick(&mut self) -> u64 {
        self.0 += 1;
        self.0
    }

    /// Advances the clock past the time of another node's event. Returns false if that time is impossible.
    pub fn witness(&mut self, time: u64) -> bool {
        if time >= MAX_TIME {
            return false;
        }
        self.0 = self.0.max(time + 1);
        true
    }
}
