//! Internals that the fuzz targets need. Not for other users.

/// Whether a packet from a raw TCP socket is a reset.
pub fn is_reset(v6: bool, packet: &[u8]) -> bool {
    crate::offload::parse_reset(v6, packet).is_some()
}
