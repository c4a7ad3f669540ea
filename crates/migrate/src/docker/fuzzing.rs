//! Functions for the fuzz targets only: internals that have no public interface.

use super::bolt::{self, Bucket};

/// Parses a Bolt database. Returns the size of its keys, in characters, and values, in bytes.
pub fn bolt(file: &[u8]) -> Option<usize> {
    bolt::parse(file).as_ref().map(size)
}

fn size(bucket: &Bucket) -> usize {
    let keys = bucket.values.keys().chain(bucket.buckets.keys());
    let keys = keys.map(|key| key.chars().count());
    let values = bucket.values.values().map(Vec::len);
    let buckets = bucket.buckets.values().map(size);
    keys.chain(values).chain(buckets).sum()
}
