//! FNV hashes, percent-encoding and printable text, for crates that share no other dependency.
#![forbid(unsafe_code)]

pub mod fnv;
pub mod percent;

/// Replaces the characters that would end a line of a file or log, or steer a terminal.
pub fn printable(text: &str) -> String {
    let is_special = |c: char| c.is_control() || ['\u{2028}', '\u{2029}'].contains(&c);
    text.replace(is_special, "\u{fffd}")
}
