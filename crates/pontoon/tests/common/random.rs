//! Random numbers for tests that can be repeated.

use std::time::SystemTime;

/// Random numbers that are the same for the same seed (xorshift).
pub struct Random(pub u64);

impl Random {
    /// Takes the seed from `SEED` or from the clock, and prints it.
    pub fn seeded() -> Self {
        let seed = std::env::var("SEED").map(|seed| seed.parse().unwrap());
        let seed =
            seed.unwrap_or_else(|_| SystemTime::UNIX_EPOCH.elapsed().unwrap().as_micros() as u64);
        println!("set SEED={seed} to repeat this test");
        Self(seed | 1)
    }

    pub fn below(&mut self, limit: usize) -> usize {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        usize::try_from(self.0 >> 33).unwrap() % limit
    }

    pub fn one_in(&mut self, times: usize) -> bool {
        self.below(times) == 0
    }

    pub fn pick<T: Clone>(&mut self, choices: &[T]) -> T {
        choices[self.below(choices.len())].clone()
    }
}
