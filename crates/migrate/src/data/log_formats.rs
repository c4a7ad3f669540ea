//! Reads and writes the records of logs: `json-file`, which Pontoon writes for every driver, and Docker's `local`.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Read as _, Write};
use std::path::Path;

use engine::StdStream;
use flate2::read::MultiGzDecoder;
use jiff::Timestamp;
use monitor::record::{Encoder, Stream};
use prost::Message as _;

/// Both engines split longer lines into several records.
const MAX_RECORD: u64 = 8 << 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    Json,
    /// Protobuf messages, each between two copies of its length.
    Local,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Line {
    pub time: Timestamp,
    pub is_stderr: bool,
    /// The text ends with a newline, unless the next record continues it.
    pub text: Vec<u8>,
}

#[derive(prost::Message)]
struct LocalEntry {
    #[prost(string, tag = "1")]
    source: String,
    #[prost(int64, tag = "2")]
    time_nano: i64,
    #[prost(bytes = "vec", tag = "3")]
    line: Vec<u8>,
    #[prost(bool, tag = "4")]
    partial: bool,
    #[prost(message, optional, tag = "5")]
    part: Option<Part>,
}

#[derive(prost::Message)]
struct Part {
    #[prost(bool, tag = "1")]
    last: bool,
}

pub fn is_compressed(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension == "gz")
}

/// A record, after the number of damaged bytes in front of it.
type Next = Option<(u64, Vec<u8>)>;

/// Passes on only the errors of the disk. Others come from damaged gzip data, which ends the file.
fn ignore_damaged_gzip<T>(result: io::Result<T>) -> io::Result<()> {
    match result {
        Err(error) if error.raw_os_error().is_some() => Err(error),
        _ => Ok(()),
    }
}

fn next_line(input: &mut impl BufRead) -> io::Result<Next> {
    let mut record = Vec::new();
    ignore_damaged_gzip(input.take(MAX_RECORD).read_until(b'\n', &mut record))?;
    let is_whole = record.ends_with(b"\n") || record.len() as u64 == MAX_RECORD;
    Ok(is_whole.then_some((0, record)))
}

/// Finds the next message between two equal lengths. After a crash, dockerd appends behind the torn
/// record. `ahead` keeps the bytes that have been read beyond the message.
fn next_frame(input: &mut impl BufRead, ahead: &mut VecDeque<u8>) -> io::Result<Next> {
    let mut skipped = 0;
    while let Some(length) = length_at(0, input, ahead)? {
        let end = 4 + length as usize;
        if (1..=MAX_RECORD).contains(&length.into())
            && length_at(end, input, ahead)? == Some(length)
        {
            return Ok(Some((skipped, ahead.drain(..end + 4).collect())));
        }
        ahead.pop_front();
        skipped += 1;
    }
    Ok(None)
}

fn length_at(
    at: usize,
    input: &mut impl BufRead,
    ahead: &mut VecDeque<u8>,
) -> io::Result<Option<u32>> {
    let missing = (at + 4).saturating_sub(ahead.len());
    ignore_damaged_gzip(io::copy(&mut input.take(missing as u64), ahead))?;
    if ahead.len() < at + 4 {
        return Ok(None);
    }
    Ok(Some(u32::from_be_bytes(std::array::from_fn(|i| {
        ahead[at + i]
    }))))
}

impl Format {
    /// Calls `each` with the lines of a file, and skips damaged records. Returns the length up to
    /// the end of the last whole record.
    pub fn read(
        self,
        path: &Path,
        mut each: impl FnMut(Line) -> io::Result<()>,
    ) -> io::Result<u64> {
        let file = File::open(path)?;
        let mut input: Box<dyn BufRead> = if is_compressed(path) {
            Box::new(BufReader::new(MultiGzDecoder::new(file)))
        } else {
            Box::new(BufReader::new(file))
        };
        let mut length = 0;
        let mut ahead = VecDeque::new();
        loop {
            let next = if self == Self::Local {
                next_frame(&mut input, &mut ahead)?
            } else {
                next_line(&mut input)?
            };
            let Some((skipped, record)) = next else {
                return Ok(length);
            };
            length += skipped + record.len() as u64;
            if let Some(line) = self.decode(&record) {
                for text in line.text.split_inclusive(|byte| *byte == b'\n') {
                    each(Line {
                        text: text.to_vec(),
                        ..line
                    })?;
                }
            }
        }
    }

    fn decode(self, record: &[u8]) -> Option<Line> {
        let ended =
            |text: &[u8], is_complete: bool| [text, if is_complete { b"\n" } else { b"" }].concat();
        match self {
            Self::Local => {
                let message = record.get(4..record.len() - 4)?;
                let entry = LocalEntry::decode(message).ok()?;
                Some(Line {
                    time: Timestamp::from_nanosecond(entry.time_nano.into()).ok()?,
                    is_stderr: entry.source == "stderr",
                    text: ended(
                        &entry.line,
                        !entry.partial || entry.part.is_some_and(|part| part.last),
                    ),
                })
            }
            Self::Json => {
                // It also reads the records that earlier releases have written.
                let line = engine::offline::parse_log_line(record.strip_suffix(b"\n")?)?;
                Some(Line {
                    time: line.timestamp()?,
                    is_stderr: line.stream == StdStream::Stderr,
                    text: ended(&line.text, line.complete),
                })
            }
        }
    }

    pub fn write(self, line: &Line, out: &mut impl Write) -> io::Result<()> {
        let stream = if line.is_stderr { "stderr" } else { "stdout" };
        let is_partial = !line.text.ends_with(b"\n");
        let text = line.text.trim_suffix(b"\n");
        match self {
            Self::Json => {
                let stream = if line.is_stderr {
                    Stream::Stderr
                } else {
                    Stream::Stdout
                };
                let time = line.time.as_duration().unsigned_abs();
                let mut record = Vec::new();
                Encoder::new(Vec::new()).encode(stream, &line.text, time, &mut record);
                out.write_all(&record)
            }
            Self::Local => {
                let entry = LocalEntry {
                    source: stream.to_owned(),
                    time_nano: line.time.as_nanosecond().try_into().unwrap_or(i64::MAX),
                    line: text.to_vec(),
                    partial: is_partial,
                    part: is_partial.then(Part::default),
                };
                let length = u32::try_from(entry.encoded_len())
                    .map_err(io::Error::other)?
                    .to_be_bytes();
                out.write_all(&[&length[..], &entry.encode_to_vec(), &length].concat())
            }
        }
    }
}
