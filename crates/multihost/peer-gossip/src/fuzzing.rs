//! Internals that the fuzz targets need. Not for other users.

use bytes::Bytes;
use peers::{NameRecord, RemoteEndpoint};

use crate::records;

/// An entry about where an endpoint is.
pub fn peer(value: &Bytes) -> Option<RemoteEndpoint> {
    records::read_peer(value)
}

/// An entry about what an endpoint is called.
pub fn name(value: &Bytes) -> Option<NameRecord> {
    records::disabled(value);
    records::read_identity(value);
    records::read_name(value)?
}

pub fn encode_name(record: &NameRecord) -> Bytes {
    records::name_record(record, false)
}
