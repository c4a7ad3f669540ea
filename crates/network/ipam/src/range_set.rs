//! A set of numbers, stored as ranges. Memory use grows with the number of gaps, not with the number of elements.

use std::collections::BTreeMap;

#[derive(Clone, Debug, Default)]
pub(crate) struct RangeSet {
    /// Last number of each range by its first one. Ranges neither overlap nor touch.
    ranges: BTreeMap<u128, u128>,
}

impl RangeSet {
    /// Returns the last number of the range that contains `n`.
    fn end_of_range(&self, n: u128) -> Option<u128> {
        self.range_at(n).map(|(_, last)| last)
    }

    fn range_at(&self, n: u128) -> Option<(u128, u128)> {
        let (&first, &last) = self.ranges.range(..=n).next_back()?;
        (n <= last).then_some((first, last))
    }

    /// Adds `n`. Returns false if the set already contains it.
    pub fn insert(&mut self, n: u128) -> bool {
        if self.range_at(n).is_some() {
            return false;
        }
        let before = n.checked_sub(1).and_then(|b| self.range_at(b));
        let after = n.checked_add(1).and_then(|a| self.range_at(a));
        if let Some((first, _)) = after {
            self.ranges.remove(&first);
        }
        let first = before.map_or(n, |(first, _)| first);
        self.ranges.insert(first, after.map_or(n, |(_, last)| last));
        true
    }

    pub fn remove(&mut self, n: u128) {
        let Some((first, last)) = self.range_at(n) else {
            return;
        };
        self.ranges.remove(&first);
        if first < n {
            self.ranges.insert(first, n - 1);
        }
        if n < last {
            self.ranges.insert(n + 1, last);
        }
    }

    /// Returns the lowest number in `from..=to` that is not in the set.
    pub fn first_gap(&self, from: u128, to: u128) -> Option<u128> {
        let gap = match self.end_of_range(from) {
            Some(last) => last.checked_add(1)?,
            None => from,
        };
        (gap <= to).then_some(gap)
    }

    /// Returns how many numbers in `from..=to` the set contains.
    pub fn count(&self, from: u128, to: u128) -> u128 {
        self.ranges
            .range(..=to)
            .filter(|(_, last)| **last >= from)
            .map(|(first, last)| last.min(&to) - first.max(&from) + 1)
            .fold(0, u128::saturating_add)
    }
}
