//! Reads the records of a log in order, from one of its files to the next.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{BufRead, BufReader, ErrorKind, Read, Seek, SeekFrom};

use engine_types::Result;
use serde::{Deserialize, Serialize};

use crate::error::{Doing, blocking};
use crate::log::files::{HeldFile, LogFile, LogFiles};

/// Longer than any record, with its escapes and attributes.
const RECORD_LIMIT: u64 = 1 << 20;

/// A reader keeps so many of the later files open, and so many bytes.
pub(super) const HELD_FILES: usize = 256;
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
    /// Files after the open one, in order.
    held: VecDeque<HeldFile>,
    /// Files were deleted before they were read.
    has_skipped: bool,
}

struct Open {
    reader: BufReader<File>,
    /// The monitor has left this file: at its end, go on with the next one.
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

    /// Gives a new cursor files that are open already, oldest first.
    pub fn with_held(mut self, held: VecDeque<HeldFile>) -> Self {
        self.held = held;
        self.held.retain(|held| held.number >= self.position.file);
        self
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
        let files = match self.files.try_list() {
            // The line that follows this rotation brings another call.
            Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(()),
            listed => listed.doing(WHAT)?,
        };
        loop {
            let last = self
                .held
                .back()
                .map_or(self.position.file, |held| held.number);
            let sizes = self.held.iter().flat_map(|held| held.file.metadata());
            if self.held.len() >= HELD_FILES || sizes.map(|m| m.len()).sum::<u64>() >= HELD_BYTES {
                return Ok(());
            }
            let Some(next) = files.hold_from(last + 1).doing(WHAT)? else {
                return Ok(());
            };
            self.held.push_back(next);
        }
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
                // This is no record: skip it.
                self.position.offset += length;
                self.record.clear();
            } else if open.complete {
                self.open = None;
                self.position = Position {
                    file: self.position.file + 1,
                    offset: 0,
                };
            } else if !self.files.is_current(open.reader.get_ref()).doing(WHAT)? {
                // Read once more what the monitor wrote before it left the file.
                open.complete = true;
            } else if open.reader.get_ref().metadata().doing(WHAT)?.len() < self.position.offset {
                // Somebody has truncated the log.
                self.record.clear();
                self.position.offset = 0;
                open.reader.rewind().doing(WHAT)?;
            } else {
                // On a full disk, the monitor takes the beginning of a record back.
                if length > 0 {
                    self.record.clear();
                    open.reader
                        .seek(SeekFrom::Start(self.position.offset))
                        .doing(WHAT)?;
                }
                return Ok(None);
            }
        }
    }

    /// Opens the file of the position or, if that has been read or deleted, the next one. False if there is none.
    pub async fn open(&mut self) -> Result<bool> {
        let (files, from) = (self.files.clone(), self.position);
        let mut held = std::mem::take(&mut self.held);
        // Decompressing takes a while.
        let opened = blocking(move || {
            let file = open_from(&files, &held, from.file).doing(WHAT)?;
            Ok(file.map(|file| {
                held.retain(|held| held.number > file.number);
                (file, held)
            }))
        });
        let Some((file, held)) = opened.await? else {
            return Ok(false);
        };
        self.held = held;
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

/// Opens the first file that has this number or a higher one, on the disk or among those that are held.
pub(super) fn open_from(
    files: &LogFiles,
    held: &VecDeque<HeldFile>,
    number: u64,
) -> std::io::Result<Option<LogFile>> {
    let next = held.iter().find(|held| held.number >= number);
    if next.is_none_or(|next| next.number > number)
        && let Some(file) = files.open_from(number)?
        && next.is_none_or(|next| file.number < next.number)
    {
        return Ok(Some(file));
    }
    next.map(|next| files.decompress(next)).transpose()
}
