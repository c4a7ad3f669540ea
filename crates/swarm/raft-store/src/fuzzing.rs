//! Functions for the fuzz targets only.

use prost::Message as _;
use swarm_wire::pb;

use crate::docker::{snapshot, wal};
use crate::error::Error;
use crate::message;
use crate::state::State;
use crate::storage::Position;

/// Decodes a Raft message, and the membership changes in it.
pub fn message(bytes: &[u8]) -> Result<(), Error> {
    let message = message::decode(&[bytes.to_vec()])?;
    for entry in message.entries {
        let _ = message::MemberChange::decode(&entry.data);
    }
    Ok(())
}

/// Returns the state in a snapshot, and the snapshot of that state.
pub fn snapshot(store: pb::StoreSnapshot) -> Result<(State, pb::StoreSnapshot), Error> {
    let state = State::from_snapshot(1, store);
    let mut encoded = Vec::new();
    state.encode(Vec::new(), &mut |part| {
        encoded.extend_from_slice(part);
        Ok(())
    })?;
    let again = pb::StoreSnapshot::decode(encoded.as_slice());
    let again = again.map_err(|error| Error::Storage(error.to_string()))?;
    Ok((state, again))
}

/// Reads files of a Docker manager's log, and what is written again.
pub fn docker_log(files: &[Vec<u8>], snapshot: u64) {
    let start = Position {
        index: snapshot,
        term: 0,
    };
    if let Ok(log) = wal::parse(files, start) {
        let again = wal::parse(&[wal::encode(&log, start)], start);
        assert_eq!(again, Ok(log));
    }
}

/// Returns a file of a Docker manager's log with these kinds of records and their data.
pub fn docker_log_file(records: Vec<(i64, Vec<u8>)>) -> Vec<u8> {
    wal::encode_records(records)
}

/// Reads a snapshot file of a Docker manager.
pub fn docker_snapshot(file: &[u8]) {
    let _ = snapshot::parse(file);
}
