//! Random choice of gossip targets.

use rand::{rngs::StdRng, seq::SliceRandom};

/// Returns up to `count` random elements of `from`.
pub fn pick<T>(rng: &mut StdRng, mut from: Vec<T>, count: usize) -> Vec<T> {
    let rest = from.len().saturating_sub(count);
    // `partial_shuffle` puts the chosen elements at the end.
    let _ = from.partial_shuffle(rng, count);
    from.split_off(rest)
}
