//! Fuzz target for the `peer-gossip` crate. No input may cause a panic, and what is read can be written and read again.

use bytes::Bytes;
use peer_gossip::fuzzing;

/// An entry of another host, for either table.
pub fn entry(data: &[u8]) {
    let value = Bytes::copy_from_slice(data);
    if let Some(peer) = fuzzing::peer(&value) {
        let mut destinations = peer.destinations.iter();
        assert!(destinations.all(|to| to.prefix_len() == to.max_prefix_len()));
    }
    if let Some(record) = fuzzing::name(&value) {
        let again = fuzzing::name(&fuzzing::encode_name(&record));
        assert_eq!(again, Some(record));
    }
}
