//! Which host may give out which addresses of a subnet.
//!
//! ```text
//!   0           85          170        255     offsets in the subnet
//!   ├─ h1, 0 ───┼─ h2, 1 ────┼─ h3, 1 ──┤      owner, and how often the addresses have changed hands
//! ```
//!
//! At first, a subnet belongs to the host that created its network. From then on, only the owner of an address can pass it on, so
//! each address has one history, of which every host knows a beginning. When two hosts compare their rings, the longer history is
//! right. No host ever believes that an address is its own while another one may give it out, however long they are separated.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};

use crate::address::HostId;

/// Owners of all addresses, by the first address of each span. A span ends where the next one begins.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ring(BTreeMap<u64, Claim>);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct Claim {
    /// How often the address has been passed on.
    transfers: u64,
    owner: HostId,
}

impl Ring {
    pub fn new(owner: HostId) -> Self {
        let claim = Claim {
            transfers: 0,
            owner,
        };
        Self([(0, claim)].into())
    }

    /// Divides `addresses` evenly among hosts, as far as there are enough.
    pub fn divide(&mut self, addresses: &RangeInclusive<u64>, hosts: &[HostId]) {
        let first = u128::from(*addresses.start());
        let count = u128::from(*addresses.end()) + 1 - first;
        let bound = |part: usize| first + count * part as u128 / hosts.len() as u128;
        for (part, host) in hosts.iter().enumerate() {
            let (start, end) = (bound(part), bound(part + 1));
            // There may be more hosts than addresses.
            if start < end {
                self.transfer(&(start as u64..=(end - 1) as u64), *host);
            }
        }
    }

    pub fn owner(&self, address: u64) -> Option<HostId> {
        self.claim(address).map(|claim| claim.owner)
    }

    fn claim(&self, address: u64) -> Option<Claim> {
        let (_, claim) = self.0.range(..=address).next_back()?;
        Some(*claim)
    }

    /// How often the address with the longest history has been passed on.
    pub fn transfers(&self) -> u64 {
        let transfers = self.0.values().map(|claim| claim.transfers);
        transfers.max().unwrap_or(0)
    }

    /// Spans of addresses with the same owner, in order.
    pub fn spans(&self) -> impl Iterator<Item = (RangeInclusive<u64>, HostId)> {
        let ends = self.0.keys().skip(1).map(|next| next - 1);
        let ends = ends.chain([u64::MAX]);
        let spans = self.0.iter().zip(ends);
        spans.map(|((first, claim), last)| (*first..=last, claim.owner))
    }

    /// Passes addresses on. Only their owner may do that.
    pub fn transfer(&mut self, addresses: &RangeInclusive<u64>, to: HostId) {
        let (first, last) = (*addresses.start(), *addresses.end());
        for start in [Some(first), last.checked_add(1)].into_iter().flatten() {
            if let Some(claim) = self.claim(start) {
                self.0.insert(start, claim);
            }
        }
        for claim in self.0.range_mut(first..=last).map(|(_, claim)| claim) {
            claim.transfers += 1;
            claim.owner = to;
        }
        self.join_equal();
    }

    /// Takes over what another host knows better.
    pub fn merge(&mut self, other: &Self) {
        let starts: BTreeSet<u64> = self.0.keys().chain(other.0.keys()).copied().collect();
        let latest = |at: u64| Some((at, self.claim(at).max(other.claim(at))?));
        self.0 = starts.into_iter().filter_map(latest).collect();
        self.join_equal();
    }

    fn join_equal(&mut self) {
        let mut before = None;
        self.0
            .retain(|_, claim| before.replace(*claim) != Some(*claim));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOSTS: [HostId; 3] = [HostId(1), HostId(2), HostId(3)];

    fn text(ring: &Ring) -> String {
        let spans = ring.spans().map(|(addresses, owner)| {
            let last = match *addresses.end() {
                u64::MAX => String::new(),
                last => last.to_string(),
            };
            format!("{}-{last}:{}", addresses.start(), owner.0)
        });
        spans.collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn addresses_are_divided_and_passed_on() {
        let mut ring = Ring::new(HOSTS[0]);
        ring.divide(&(1..=9), &HOSTS);
        assert_eq!(text(&ring), "0-0:1 1-3:1 4-6:2 7-9:3 10-:1");
        ring.transfer(&(5..=7), HOSTS[0]);
        assert_eq!(text(&ring), "0-0:1 1-3:1 4-4:2 5-7:1 8-9:3 10-:1");
        assert_eq!(ring.owner(6), Some(HOSTS[0]));
    }

    #[test]
    fn all_of_a_large_subnet_and_less_than_one_address_each_can_be_divided() {
        let mut ring = Ring::new(HOSTS[0]);
        ring.divide(&(0..=u64::MAX), &HOSTS[..2]);
        assert_eq!(
            text(&ring),
            format!("0-{}:1 {}-:2", u64::MAX / 2, u64::MAX / 2 + 1)
        );
        let mut ring = Ring::new(HOSTS[0]);
        ring.divide(&(1..=2), &HOSTS);
        assert_eq!(ring.owner(1), Some(HOSTS[1]));
        assert_eq!(ring.owner(2), Some(HOSTS[2]));
    }

    #[test]
    fn the_longer_history_wins_for_each_address() {
        let mut one = Ring::new(HOSTS[0]);
        one.divide(&(0..=u64::MAX), &HOSTS[..2]);
        let mut other = one.clone();
        one.transfer(&(0..=9), HOSTS[2]);
        other.transfer(&(u64::MAX..=u64::MAX), HOSTS[2]);
        let mut merged = one.clone();
        merged.merge(&other);
        other.merge(&one);
        assert_eq!(merged, other);
        assert_eq!(
            [merged.owner(5), merged.owner(10), merged.owner(u64::MAX)],
            [Some(HOSTS[2]), Some(HOSTS[0]), Some(HOSTS[2])]
        );
    }
}
