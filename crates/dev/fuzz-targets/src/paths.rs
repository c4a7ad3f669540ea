//! Fuzz target for the `path-probe` crate. No input may cause a panic.

use path_probe::{fuzzing, icmp};

/// A packet from a raw ICMP or TCP socket, IPv4 and IPv6.
pub fn icmp(data: &[u8]) {
    for v6 in [false, true] {
        assert!(icmp::parse_answer(v6, data).is_none() || data.len() >= 8);
        assert!(!fuzzing::is_reset(v6, data) || data.len() >= 20);
    }
}
