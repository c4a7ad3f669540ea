//! Reads the records of a log in order, from one of its files to the next.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{BufRead, BufReader, Read, Seek, SeekFrom};

use engine_types::Result;
use serde::{Deserialize, Serialize};

use crate::error::{Doing, blocking};
use crate::log::files::{HeldFile, LogFiles};

/// Longer than any record of conmon, which writes at most 8 KiB of text into one.
const RECORD_LIMIT: u64 = 64 << 10;

/// A reader keeps so many of the later files open, and so many bytes.
const HELD_FILES: usize = 256;
const HELD_BYTES: u64 = 256 << 20;

const WHAT: &str = "read the log";

/// A place in a log, between two records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Position {
    /// Number of the file; 0 for before the oldest one.
    pub file: u64,
    /// In bytes
    pub offset: u64,
}

pub(crate) struct Cursor {
    files: LogFiles,
    position: Position,
    open: Option<Open>,
    /// The record read last, or the part of the next one that is there.
    record: Vec<u8>,
    has_record: bool,
    /// The files after the open one, in order.
    held: VecDeque<HeldFile>,
    /// Files were deleted before they were read.
    has_skipped: bool,
}

struct Open {
    reader: BufReader<File>,
    /// conmon has left this file: at its end, go on with the next one.
    complete: bool,
}

impl Cursor {
    pub fn new(files: LogFiles, position: Position) -> Self {
        Self {
            files,
            position,
            open: None,
            record: Vec::new(),
            has_record: false,
            held: VecDeque::new(),
            has_skipped: false,
        }
    }

    /// The place after the record read last.
    pub fn position(&self) -> Position {
        self.position
    }

    /// Opens the files that are still to be read, so that neither a rotation nor the container's
    /// removal takes their lines away.
    pub fn hold_later_files(&mut self) -> Result<()> {
        // The position's own file has yet to appear, and must not be passed over.
        if self.open.is_none() {
            return Ok(());
        }
        let last = self
            .held
            .back()
            .map_or(self.position.file, |held| held.number);
        for number in self.files.all_numbers().doing(WHAT)? {
            if number <= last {
                continue;
            }
            let sizes = self.held.iter().flat_map(|held| held.file.metadata());
            if self.held.len() >= HELD_FILES || sizes.map(|m| m.len()).sum::<u64>() >= HELD_BYTES {
                break;
            }
            self.held.extend(self.files.hold(number).doing(WHAT)?);
        }
        Ok(())
    }

    /// Whether files were deleted before they were read, since the last call.
    pub fn take_skipped(&mut self) -> bool {
        std::mem::take(&mut self.has_skipped)
    }

    /// Reads the next record, without its newline. `None` if there is none yet.
    pub async fn next(&mut self) -> Result<Option<&[u8]>> {
        // A reader that skips the records of a huge log must not keep its thread to itself.
        tokio::task::coop::consume_budget().await;
        if std::mem::take(&mut self.has_record) {
            self.record.clear();
        }
        loop {
            let Some(open) = &mut self.open else {
                if self.open().await? {
                    continue;
                }
                return Ok(None);
            };
            let missing = RECORD_LIMIT - self.record.len() as u64;
            let mut limited = (&mut open.reader).take(missing);
            limited.read_until(b'\n', &mut self.record).doing(WHAT)?;
            let length = self.record.len() as u64;
            if self.record.ends_with(b"\n") {
                self.position.offset += length;
                self.record.pop();
                self.has_record = true;
                return Ok(Some(&self.record));
            }
            if length == RECORD_LIMIT {
                // This is not from conmon: skip it.
                self.position.offset += length;
                self.record.clear();
            } else if open.complete {
                self.open = None;
                self.position = Position {
                    file: self.position.file + 1,
                    offset: 0,
                };
            } else if !self.files.is_current(open.reader.get_ref()).doing(WHAT)? {
                // Read once more what conmon wrote before it left the file.
                open.complete = true;
            } else if open.reader.get_ref().metadata().doing(WHAT)?.len() < self.position.offset {
                // Somebody has truncated the log.
                self.record.clear();
                self.position.offset = 0;
                open.reader.rewind().doing(WHAT)?;
            } else {
                return Ok(None);
            }
        }
    }

    /// Opens the file of the position or, if that has been read or deleted, the next one. False if there is none.
    pub async fn open(&mut self) -> Result<bool> {
        let (files, from) = (self.files.clone(), self.position);
        let held = self.held.pop_front();
        // Decompressing takes a while.
        let opened = blocking(move || {
            if let Some(held) = held {
                return files.decompress(held).doing(WHAT).map(Some);
            }
            let numbers = files.numbers().doing(WHAT)?;
            for number in numbers.into_iter().filter(|number| *number >= from.file) {
                if let Some(file) = files.open(number).doing(WHAT)? {
                    return Ok(Some(file));
                }
            }
            Ok(None)
        });
        let Some(file) = opened.await? else {
            return Ok(false);
        };
        if file.number != self.position.file {
            self.has_skipped |= self.position.file != 0;
            self.position = Position {
                file: file.number,
                offset: 0,
            };
        }
        self.record.clear();
        let mut reader = BufReader::new(file.file);
        let start = SeekFrom::Start(self.position.offset);
        reader.seek(start).doing(WHAT)?;
        self.open = Some(Open {
            complete: file.decompressed,
            reader,
        });
        Ok(true)
    }
}
