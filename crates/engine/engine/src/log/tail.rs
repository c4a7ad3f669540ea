//! Finds the last lines of a log by reading it backwards.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{Read, Seek, SeekFrom};

use engine_types::Result;

use crate::error::Doing;
use crate::log::cursor::{Cursor, HELD_FILES, Position, open_from};
use crate::log::files::{LogFile, LogFiles};
use crate::log::line;
use crate::streams::StdStream;

/// Size of the blocks that are read.
const BLOCK: u64 = 64 << 10;

const WHAT: &str = "read the log";

/// Returns a cursor at the last `lines` lines of the given streams, or at the first one, and the log's present end.
pub(crate) fn open(
    files: LogFiles,
    lines: Option<usize>,
    streams: (bool, bool),
) -> Result<(Cursor, Position)> {
    // A fast writer's rotations delete a file within milliseconds.
    let listed = files.list().doing(WHAT)?;
    let numbers = listed.numbers();
    let mut held = VecDeque::new();
    for number in &numbers[numbers.len().saturating_sub(HELD_FILES)..] {
        let file = listed.hold_from(*number).doing(WHAT)?;
        held.extend(file.filter(|file| file.number == *number));
    }
    drop(listed);
    let newest_first = numbers.iter().rev().map(|number| {
        let file = open_from(&files, &held, *number).doing(WHAT)?;
        Ok(file.filter(|file| file.number == *number))
    });
    let (start, end) = tail_range(
        newest_first.filter_map(Result::transpose),
        lines.unwrap_or(0),
        streams,
    )?;
    let start = lines.map_or(Position::default(), |_| start);
    Ok((Cursor::new(files, start).with_held(held), end))
}

/// The places where the last `lines` lines of the given streams begin and end.
fn tail_range(
    newest_first: impl Iterator<Item = Result<LogFile>>,
    lines: usize,
    (stdout, stderr): (bool, bool),
) -> Result<(Position, Position)> {
    let mut tail = Tail {
        lines,
        seen: 0,
        stdout,
        stderr,
    };
    let mut end = None;
    let mut oldest = Position::default();
    for open in newest_first {
        let mut open = open?;
        let number = open.number;
        let place = |offset| Position {
            file: number,
            offset,
        };
        oldest = place(0);
        let length = complete_length(&mut open.file)?;
        if length == 0 {
            continue;
        }
        let end = *end.get_or_insert(place(length));
        if let Some(offset) = tail.search(&mut open.file, length)? {
            return Ok((place(offset), end));
        }
    }
    Ok((oldest, end.unwrap_or(oldest)))
}

/// Length of the file up to the end of its last complete record. The container may go on writing.
fn complete_length(file: &mut File) -> Result<u64> {
    let length = file.metadata().doing(WHAT)?.len();
    let from = length.saturating_sub(BLOCK);
    let mut end = Vec::new();
    file.seek(SeekFrom::Start(from)).doing(WHAT)?;
    let mut block = file.take(length - from);
    block.read_to_end(&mut end).doing(WHAT)?;
    let newline = end.iter().rposition(|byte| *byte == b'\n');
    Ok(newline.map_or(from, |at| from + at as u64 + 1))
}

/// Counts lines of output from the end.
struct Tail {
    lines: usize,
    seen: usize,
    stdout: bool,
    stderr: bool,
}

impl Tail {
    /// Goes backwards through the first `length` bytes of a file. Returns where the wanted lines begin, or `None` if they
    /// begin in an older file.
    fn search(&mut self, file: &mut File, length: u64) -> Result<Option<u64>> {
        let mut start = length;
        if self.lines == 0 {
            return Ok(Some(start));
        }
        // The incomplete line at the start of the block read last.
        let mut rest = Vec::new();
        let mut answer = start;
        while start > 0 {
            let from = start.saturating_sub(BLOCK);
            let length = usize::try_from(start - from).unwrap_or(0);
            let mut block = vec![0; length];
            file.seek(SeekFrom::Start(from)).doing(WHAT)?;
            file.read_exact(&mut block).doing(WHAT)?;
            block.append(&mut rest);
            // Go through the complete lines, last first. The text before the first newline is completed by the next block.
            let first = match from {
                0 => 0,
                _ => match block.iter().position(|byte| *byte == b'\n') {
                    Some(at) => at + 1,
                    None => block.len(),
                },
            };
            let mut end = block.len();
            while end > first {
                let body = block[..end].strip_suffix(b"\n").unwrap_or(&block[..end]);
                let begin = body[first..]
                    .iter()
                    .rposition(|byte| *byte == b'\n')
                    .map_or(first, |at| first + at + 1);
                if let Some(record) = line::parse(&body[begin..]) {
                    let wanted = match record.stream {
                        StdStream::Stderr => self.stderr,
                        _ => self.stdout,
                    };
                    if wanted && (!record.is_continued || self.seen == 0) {
                        if self.seen == self.lines {
                            return Ok(Some(answer));
                        }
                        self.seen += 1;
                    }
                    if wanted {
                        answer = from + begin as u64;
                    }
                }
                end = begin;
            }
            block.truncate(first);
            rest = block;
            start = from;
        }
        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A reader that stopped only in the new file would pass on the first line that is written there.
    #[test]
    fn right_after_a_rotation_the_tail_ends_in_the_former_file() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("log.1"), "t stdout F a\nt stdout F b\n").unwrap();
        std::fs::write(dir.path().join("log"), "").unwrap();
        let (cursor, end) =
            open(LogFiles::new(dir.path().join("log")), Some(1), (true, true)).unwrap();
        let at = |offset| Position { file: 1, offset };
        assert_eq!((cursor.position(), end), (at(13), at(26)));
    }
}
