//! Arithmetic on port ranges.

/// Merges ranges (key, first, last) that overlap under the same key: the intervals of an nftables set must not overlap.
pub fn merge_ranges<K: Ord>(mut ranges: Vec<(K, u16, u16)>) -> Vec<(K, u16, u16)> {
    ranges.sort_unstable();
    ranges.dedup_by(|next, last| {
        let overlap = next.0 == last.0 && next.1 <= last.2;
        if overlap {
            last.2 = last.2.max(next.2);
        }
        overlap
    });
    ranges
}

/// Ports, first and last, and the target range that nftables maps them to: port `p` becomes
/// `into.0 + p % (into.1 - into.0 + 1)`.
#[derive(Debug, PartialEq, Eq)]
pub struct Shift {
    pub ports: (u16, u16),
    pub into: (u16, u16),
}

/// Finds the target ranges that map `count` ports from `host` on to as many ports from `target` on.
///
/// nftables cannot add a number to a port, only apply the formula of [`Shift`]. To move ports up, the modulus is larger than
/// every port. To move them down, the modulus is one that fits into each port exactly once. A range that starts below its own
/// length needs several pieces for that.
pub fn shifts(host: u16, target: u16, count: u16) -> Vec<Shift> {
    if target >= host {
        return vec![Shift {
            ports: (host, host + (count - 1)),
            into: (target - host, u16::MAX),
        }];
    }
    let mut found = Vec::new();
    let (mut host, mut target, mut left) = (u32::from(host), u32::from(target), u32::from(count));
    while left > 0 {
        // At most `host`, and small enough for the target range to end at port 65535 or before.
        let modulus = host.min(((1 << 16) + host - target) / 2);
        let n = left.min(2 * modulus - host);
        let first = target + modulus - host;
        let port = |number: u32| u16::try_from(number).unwrap_or(u16::MAX);
        found.push(Shift {
            ports: (port(host), port(host + n - 1)),
            into: (port(first), port(first + modulus - 1)),
        });
        (host, target, left) = (host + n, target + n, left - n);
    }
    found
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn shifts_move_every_port_by_the_same_distance(host in 1..=u16::MAX, target in 1..=u16::MAX, count in 1..=u16::MAX) {
            let count = count.min(u16::MAX - host + 1).min(u16::MAX - target + 1);
            let shifts = shifts(host, target, count);
            let mut next = u32::from(host);
            for shift in &shifts {
                prop_assert_eq!(u32::from(shift.ports.0), next, "no gap between pieces");
                prop_assert!(shift.into.0 <= shift.into.1);
                next = u32::from(shift.ports.1) + 1;
                let size = u32::from(shift.into.1 - shift.into.0) + 1;
                for p in [shift.ports.0, shift.ports.0 + (shift.ports.1 - shift.ports.0) / 2, shift.ports.1] {
                    let sent = u32::from(shift.into.0) + u32::from(p) % size;
                    prop_assert_eq!(sent, u32::from(target) + u32::from(p - host));
                }
            }
            prop_assert_eq!(next, u32::from(host) + u32::from(count), "the pieces cover the whole range");
            prop_assert!(shifts.len() <= 16);
        }
    }

    #[test]
    fn overlapping_ranges_are_merged() {
        let (tcp, udp) = (6, 17);
        let ranges = vec![(tcp, 85, 89), (tcp, 80, 86), (tcp, 90, 91), (udp, 80, 80)];
        assert_eq!(
            merge_ranges(ranges),
            [(tcp, 80, 89), (tcp, 90, 91), (udp, 80, 80)]
        );
    }

    #[test]
    fn ordinary_ranges_need_one_shift() {
        assert_eq!(
            shifts(8000, 80, 100),
            [Shift {
                ports: (8000, 8099),
                into: (80, 8079)
            }]
        );
        assert_eq!(shifts(80, 8000, 100).len(), 1);
        assert_eq!(shifts(40000, 30000, 16000).len(), 1);
    }
}
