//! FNV hashes and percent-encoding, for crates that share no other dependency.
#![forbid(unsafe_code)]

pub mod fnv;
pub mod percent;
