//! Replay protection: a sliding window of the packet numbers that were received.

/// How much later than newer ones a packet may arrive. One of a sender's threads can wait milliseconds for a core with packets that
/// have their numbers already, while the others go on.
const WINDOW: u64 = 32_768;
/// More packets than arrive while an answer is on its way.
pub const FAR_AHEAD: u64 = 1 << 25;
const BITS: u64 = u64::BITS as u64;

/// The numbers of the packets received last.
#[derive(Debug)]
pub struct Window {
    /// The highest number received.
    highest: u64,
    /// One bit for each of the last `WINDOW` numbers, by the number's remainder.
    seen: [u64; (WINDOW / BITS) as usize],
}

impl Window {
    /// Accepts only numbers higher than `last`.
    pub fn after(last: u64) -> Self {
        Self {
            highest: last,
            seen: [u64::MAX; (WINDOW / BITS) as usize],
        }
    }

    pub fn highest(&self) -> u64 {
        self.highest
    }

    /// Whether a packet with this number is new.
    pub fn is_new(&self, number: u64) -> bool {
        number > self.highest
            || (self.highest - number < WINDOW && self.word(number) & (1 << (number % BITS)) == 0)
    }

    /// Whether a fresh packet with this number shows that the sender has started again with lower numbers. That happens if its
    /// clock and its file of used numbers are both wrong, and after a copy of it has used its keys.
    pub fn is_far_ahead_of(&self, number: u64) -> bool {
        self.highest.saturating_sub(number) > FAR_AHEAD
    }

    /// Notes that a packet has arrived whose number has been authenticated.
    pub fn insert(&mut self, number: u64) {
        if number > self.highest {
            let skipped = (number - self.highest).min(WINDOW);
            for passed in number - skipped + 1..=number {
                self.seen[index(passed)] &= !(1 << (passed % BITS));
            }
            self.highest = number;
        }
        self.seen[index(number)] |= 1 << (number % BITS);
    }

    fn word(&self, number: u64) -> u64 {
        self.seen[index(number)]
    }
}

fn index(number: u64) -> usize {
    (number % WINDOW / BITS) as usize
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn each_number_is_new_once(steps in prop::collection::vec(-40_000i64..48_000, 1..400)) {
            let mut window = Window::after(1_000_000);
            let mut seen = BTreeSet::new();
            let mut highest = 1_000_000u64;
            for step in steps {
                let number = highest.saturating_add_signed(step);
                let in_window = number + WINDOW > highest;
                let expected = number > 1_000_000 && in_window && !seen.contains(&number);
                prop_assert_eq!(window.is_new(number), expected, "{}", number);
                if expected {
                    window.insert(number);
                    seen.insert(number);
                    highest = highest.max(number);
                }
            }
        }
    }
}
