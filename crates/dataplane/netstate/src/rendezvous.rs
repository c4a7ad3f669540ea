//! Rendezvous hashing: spreads the slots of a service over its backends.
//!
//! A client always hashes to the same slot, and a slot keeps its backend as long as that exists.

use std::collections::BTreeSet;
use std::net::IpAddr;

/// Assigns a backend to each of `slots` slots. Empty if there are no backends.
///
/// Each slot gets the backend with the highest hash. So adding or removing a backend moves only the slots that have to move,
/// and every host computes the same result.
pub fn assign_slots(backends: &BTreeSet<IpAddr>, slots: u32) -> Vec<IpAddr> {
    let number = |b: &IpAddr| match b {
        IpAddr::V4(ip) => ip.to_bits(),
        IpAddr::V6(ip) => mix((ip.to_bits() >> 64) as u64 ^ ip.to_bits() as u64) as u32,
    };
    let hash = |slot: u32, b: &IpAddr| mix(u64::from(slot) << 32 | u64::from(number(b)));
    let best = |slot| backends.iter().max_by_key(|b| hash(slot, b)).copied();
    (0..slots).filter_map(best).collect()
}

/// The finalizer of splitmix64. It must never change: an upgrade would move clients to other backends.
fn mix(bits: u64) -> u64 {
    let bits = (bits ^ bits >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let bits = (bits ^ bits >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
    bits ^ bits >> 31
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn removing_a_backend_moves_only_its_slots() {
        check_removal(|i| [10, 0, 0, i].into());
        check_removal(|i| [0xfd61, 0, 0, 0, 0, 0, 0, i.into()].into());
    }

    fn check_removal(backend: fn(u8) -> IpAddr) {
        let all: BTreeSet<IpAddr> = (1..=4).map(backend).collect();
        let gone = backend(3);
        let without = all.iter().copied().filter(|b| *b != gone).collect();
        let (before, after) = (assign_slots(&all, 64), assign_slots(&without, 64));
        for (old, new) in before.iter().zip(&after) {
            assert!(old == new || *old == gone, "{old} became {new}");
        }
        for backend in &all {
            let share = before.iter().filter(|b| *b == backend).count();
            assert!((8..=24).contains(&share), "{backend} has {share} of 64");
        }
        assert!(assign_slots(&BTreeSet::new(), 64).is_empty());
    }
}
