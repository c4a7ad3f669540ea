//! Fuzz target for the `registry` crate. No input may cause a panic.

use registry::fuzzing;

/// What a registry sends: a manifest, a header `WWW-Authenticate` or an error; and what a client sends as its credentials.
pub fn answer(data: &[u8]) {
    for digest in fuzzing::answer(data) {
        // Digests become names of files.
        assert!(!digest.contains('/') && digest.len() == 71, "{digest:?}");
    }
}
