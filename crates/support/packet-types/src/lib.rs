//! Plain values from packet headers: MAC addresses, and ranges of ports.
//!
//! `netstate` shares them with `peers` and `policy`, which do no I/O and so do not import it.
#![forbid(unsafe_code)]

mod mac;
mod ports;

pub use mac::Mac;
pub use ports::Ports;
