//! Packets that a host forwards, and its loopback addresses.
