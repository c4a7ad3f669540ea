//! Fuzz target for the `explain` crate. No input may cause a panic.

use explain::fuzzing;

/// A DNS answer from 127.0.0.11.
pub fn answer(data: &[u8]) {
    if let Some(found) = fuzzing::addresses(data) {
        assert!(found.len() <= data.len());
    }
}
