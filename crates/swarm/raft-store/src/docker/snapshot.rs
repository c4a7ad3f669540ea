//! A snapshot file: a checksum and etcd's `raftpb.Snapshot`, whose data SwarmKit has encrypted.

use prost::Message as _;
use prost011::Message as _;
use raft::eraftpb::{ConfState, Snapshot, SnapshotMetadata};

use crate::storage::{Position, Stored};

#[derive(Clone, PartialEq, prost::Message)]
struct File {
    #[prost(uint32, tag = "1")]
    crc: u32,
    #[prost(bytes = "vec", tag = "2")]
    data: Vec<u8>,
}

pub fn parse(bytes: &[u8]) -> Result<Stored, String> {
    let file = File::decode(bytes).map_err(|error| error.to_string())?;
    if file.data.is_empty() || crc32c::crc32c(&file.data) != file.crc {
        return Err("its checksum is wrong".into());
    }
    let snapshot = Snapshot::decode(file.data.as_slice()).map_err(|error| error.to_string())?;
    let metadata = snapshot.metadata.unwrap_or_default();
    Ok(Stored {
        last: Position {
            index: metadata.index,
            term: metadata.term,
        },
        lossy: false,
        data: snapshot.data,
    })
}

pub fn encode(last: Position, voters: ConfState, data: Vec<u8>) -> Vec<u8> {
    let snapshot = Snapshot {
        data,
        metadata: Some(SnapshotMetadata {
            conf_state: Some(voters),
            index: last.index,
            term: last.term,
        }),
    };
    let data = snapshot.encode_to_vec();
    let crc = crc32c::crc32c(&data);
    File { crc, data }.encode_to_vec()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn damaged_file_is_refused() {
        let last = Position { index: 9, term: 2 };
        let bytes = encode(last, ConfState::default(), b"data".to_vec());
        let parsed = parse(&bytes).unwrap();
        assert_eq!((parsed.last, parsed.data.as_slice()), (last, &b"data"[..]));
        for length in 0..bytes.len() {
            assert!(parse(&bytes[..length]).is_err());
        }
        for n in 0..bytes.len() {
            let mut damaged = bytes.clone();
            damaged[n] ^= 1;
            assert!(parse(&damaged).is_err(), "byte {n}");
        }
    }
}
