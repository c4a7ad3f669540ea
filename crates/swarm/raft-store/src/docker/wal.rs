//! etcd's write-ahead log: frames with a record each.
//!
//! ```text
//!   u64: length, number of padding bytes │ record: kind, checksum of all data so far, data │ padding to 8 bytes │ …
//! ```
//!
//! A file ends with zeros, because its space is allocated in advance.

use prost::Message as _;
use prost011::Message as _;
use raft::eraftpb::{Entry, EntryType, HardState};

use crate::storage::Position;

#[derive(Clone, PartialEq, prost::Message)]
struct Record {
    #[prost(int64, tag = "1")]
    kind: i64,
    #[prost(uint32, tag = "2")]
    crc: u32,
    #[prost(bytes = "vec", tag = "3")]
    data: Vec<u8>,
}

const METADATA: i64 = 1;
const ENTRY: i64 = 2;
const STATE: i64 = 3;
/// Starts a file. It has the checksum at the end of the previous one.
const CRC: i64 = 4;
const SNAPSHOT: i64 = 5;

/// A snapshot's last entry.
#[derive(Clone, PartialEq, prost::Message)]
struct SnapshotAt {
    #[prost(uint64, tag = "1")]
    index: u64,
    #[prost(uint64, tag = "2")]
    term: u64,
}

/// The contents from a snapshot on. The entries' data is encrypted.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Wal {
    pub metadata: Vec<u8>,
    pub hard_state: HardState,
    pub entries: Vec<Entry>,
}

/// Reads the files, oldest first, and leaves out what a snapshot contains whose last entry is `start`. Stops before a last record
/// that was written only in part.
pub fn parse(files: &[Vec<u8>], start: Position) -> Result<Wal, String> {
    let mut wal = Wal::default();
    let (mut crc, mut has_snapshot) = (0, false);
    for (n, file) in files.iter().enumerate() {
        let is_last = n + 1 == files.len();
        let mut offset = 0;
        while let Some(frame) = Frame::at(file, offset) {
            let record = match frame.record(crc) {
                Ok(record) => record,
                Err(_) if is_last && frame.is_torn() => break,
                Err(error) => return Err(format!("byte {offset} of file {n}: {error}")),
            };
            offset = frame.end;
            crc = record.crc;
            if record.kind == SNAPSHOT {
                let at = decode(SnapshotAt::decode(record.data.as_slice()))?;
                if at.index == start.index {
                    has_snapshot = at.term == start.term;
                }
            } else {
                wal.add(record, start.index)?;
            }
        }
    }
    match has_snapshot {
        true => Ok(wal),
        false => Err(format!("it does not belong to snapshot {}", start.index)),
    }
}

fn decode<T>(decoded: Result<T, impl std::fmt::Display>) -> Result<T, String> {
    decoded.map_err(|error| error.to_string())
}

impl Wal {
    fn add(&mut self, record: Record, start: u64) -> Result<(), String> {
        match record.kind {
            CRC => {}
            METADATA => self.metadata = record.data,
            STATE => self.hard_state = decode(HardState::decode(record.data.as_slice()))?,
            ENTRY => {
                let entry = decode(Entry::decode(record.data.as_slice()))?;
                let index = entry.index;
                if !(0..=EntryType::EntryConfChange as i32).contains(&entry.entry_type) {
                    return Err(format!(
                        "entry {index} has the unknown type {}",
                        entry.entry_type
                    ));
                }
                if index > start {
                    // It replaces entries of an earlier leader.
                    let before = usize::try_from(index - start - 1).unwrap_or(usize::MAX);
                    if before > self.entries.len() {
                        return Err(format!("entries before {index} are missing"));
                    }
                    self.entries.truncate(before);
                    self.entries.push(entry);
                }
            }
            kind => return Err(format!("a record has the unknown type {kind}")),
        }
        Ok(())
    }
}

struct Frame<'a> {
    /// Where the record starts in the file.
    start: usize,
    /// `None` if the file ends before.
    record: Option<&'a [u8]>,
    /// Record and padding.
    bytes: &'a [u8],
    end: usize,
}

impl<'a> Frame<'a> {
    fn at(file: &'a [u8], offset: usize) -> Option<Self> {
        let rest = file.get(offset..).filter(|rest| !rest.is_empty())?;
        let Some((head, rest)) = rest.split_first_chunk() else {
            return Some(Self {
                start: offset,
                record: None,
                bytes: &[],
                end: file.len(),
            });
        };
        let head = u64::from_le_bytes(*head);
        if head == 0 {
            return None;
        }
        let size = (head & (u64::MAX >> 8)) as usize;
        let padding = match head >> 63 {
            0 => 0,
            _ => (head >> 56) as usize & 7,
        };
        let whole = rest.get(..size + padding);
        let start = offset + size_of_val(&head);
        Some(Self {
            start,
            record: whole.map(|bytes| &bytes[..size]),
            bytes: whole.unwrap_or_default(),
            end: start + whole.map_or(rest.len(), <[u8]>::len),
        })
    }

    /// `crc` is the checksum of the record before.
    fn record(&self, crc: u32) -> Result<Record, String> {
        let bytes = self.record.ok_or("the file ends within a record")?;
        let record = decode(Record::decode(bytes))?;
        let expected = match record.kind {
            CRC if crc == 0 => record.crc,
            CRC => crc,
            _ => crc32c::crc32c_append(crc, &record.data),
        };
        match record.crc == expected {
            true => Ok(record),
            false => Err("a record's checksum is wrong".into()),
        }
    }

    /// Whether it was written only in part: disks write whole sectors, and one of them is still empty.
    fn is_torn(&self) -> bool {
        const SECTOR: usize = 512;
        let first = (SECTOR - self.start % SECTOR).min(self.bytes.len());
        let (first, rest) = self.bytes.split_at(first);
        self.record.is_none()
            || [first]
                .into_iter()
                .chain(rest.chunks(SECTOR))
                .any(|sector| sector.iter().all(|byte| *byte == 0))
    }
}

/// Returns the only file of a log that starts with a snapshot, or with the first entry if `start` is 0.
pub fn encode(wal: &Wal, start: Position) -> Vec<u8> {
    let snapshot = |at: Position| {
        let at = SnapshotAt {
            index: at.index,
            term: at.term,
        };
        (SNAPSHOT, at.encode_to_vec())
    };
    let mut records = vec![
        (CRC, Vec::new()),
        (METADATA, wal.metadata.clone()),
        snapshot(Position::default()),
    ];
    if start.index > 0 {
        records.push(snapshot(start));
    }
    let entries = wal.entries.iter();
    records.extend(entries.map(|entry| (ENTRY, entry.encode_to_vec())));
    records.push((STATE, wal.hard_state.encode_to_vec()));
    encode_records(records)
}

/// Returns a file with these kinds of records and their data.
pub fn encode_records(records: Vec<(i64, Vec<u8>)>) -> Vec<u8> {
    let (mut file, mut crc) = (Vec::new(), 0);
    for (kind, data) in records {
        crc = crc32c::crc32c_append(crc, &data);
        let record = Record { kind, crc, data }.encode_to_vec();
        let padding = (8 - record.len() % 8) % 8;
        let flags = if padding == 0 {
            0
        } else {
            0x80 | padding as u64
        };
        file.extend((record.len() as u64 | flags << 56).to_le_bytes());
        file.extend(record);
        file.resize(file.len() + padding, 0);
    }
    file
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(index: u64, term: u64, size: usize) -> Entry {
        Entry {
            index,
            term,
            data: vec![7; size],
            ..Default::default()
        }
    }

    fn log(entries: Vec<Entry>) -> Wal {
        let last = entries.last().unwrap();
        let hard_state = HardState {
            term: last.term,
            vote: 3,
            commit: last.index - 1,
        };
        Wal {
            metadata: b"me".to_vec(),
            hard_state,
            entries,
        }
    }

    #[test]
    fn log_is_read_up_to_a_record_that_was_not_completely_written() {
        let start = Position { index: 4, term: 2 };
        let log = log(vec![entry(5, 2, 0), entry(6, 2, 1500), entry(7, 3, 3)]);
        let mut file = encode(&log, start);
        file.resize(file.len() + 4096, 0);
        assert_eq!(parse(std::slice::from_ref(&file), start).unwrap(), log);
        for length in 0..file.len() {
            // The rest is missing, or its sectors are still empty.
            let mut empty = file.clone();
            empty[length.next_multiple_of(512).min(file.len())..].fill(0);
            for cut in [file[..length].to_vec(), empty] {
                match parse(&[cut], start) {
                    Ok(part) => assert!(log.entries.starts_with(&part.entries)),
                    Err(error) => assert!(length < 600, "{length}: {error}"),
                }
            }
        }
        let wrong = Position { index: 4, term: 1 };
        assert!(parse(&[file], wrong).is_err());
    }

    #[test]
    fn damaged_record_is_refused() {
        let log = log(vec![entry(1, 1, 9), entry(2, 1, 9)]);
        let file = encode(&log, Position::default());
        let middle = file.len() / 2;
        for n in middle..middle + 32 {
            let mut damaged = file.clone();
            damaged[n] ^= 0x10;
            let parsed = parse(&[damaged], Position::default());
            // Padding has no checksum.
            assert!(
                parsed.is_err() || parsed == Ok(log.clone()) || parsed.unwrap().entries.len() < 2,
                "byte {n}"
            );
        }
    }

    #[test]
    fn later_entry_replaces_those_of_an_earlier_leader() {
        let entries = vec![
            entry(1, 1, 1),
            entry(2, 1, 1),
            entry(3, 1, 1),
            entry(2, 2, 2),
        ];
        let parsed = parse(
            &[encode(&log(entries), Position::default())],
            Position::default(),
        );
        assert_eq!(parsed.unwrap().entries, [entry(1, 1, 1), entry(2, 2, 2)]);
        let gap = log(vec![entry(1, 1, 1), entry(3, 1, 1)]);
        assert!(parse(&[encode(&gap, Position::default())], Position::default()).is_err());
    }
}
