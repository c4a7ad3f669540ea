//! Divides a process's output into lines, and writes them to its log.

use std::fs::File;
use std::io::{self, Write as _};
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;
use std::time::Duration;

use crate::log_files::{Limits, Listing, append_to, directory};
use crate::record::{Encoder, LONGEST_LINE, Stream, now};

/// Records are written together up to this size.
const BATCH: usize = 32 << 10;

pub(crate) struct LogWriter {
    path: PathBuf,
    limits: Option<Limits>,
    file: File,
    size: u64,
    encoder: Encoder,
    /// For stdout and stderr: the line that has no end yet.
    unfinished: [Vec<u8>; 2],
    batch: Vec<u8>,
    /// The time of the next record.
    time: Duration,
    /// No rotation has failed for the output at hand.
    may_rotate: bool,
}

impl LogWriter {
    pub fn open(path: PathBuf, limits: Option<Limits>, attributes: Vec<u8>) -> io::Result<Self> {
        let mut file = append_to(&path)?;
        let size = file.metadata()?.len();
        let mut last = *b"\n";
        file.read_at(&mut last, size.saturating_sub(1))?;
        if last != *b"\n" {
            // A power cut has torn the last record, which must not take the next one with it. The disk may be full.
            let _ = file.write_all(b"\n");
        }
        Ok(Self {
            path,
            limits,
            file,
            size,
            encoder: Encoder::new(attributes),
            unfinished: Default::default(),
            batch: Vec::new(),
            time: now(),
            may_rotate: true,
        })
    }

    pub fn unfinished(&self, stream: Stream) -> &[u8] {
        &self.unfinished[stream as usize]
    }

    /// Writes the lines that `output` completes. No output means the end of the stream, which completes its last line.
    pub fn write(&mut self, stream: Stream, output: &[u8]) {
        self.time = now();
        self.may_rotate = true;
        let mut line = std::mem::take(&mut self.unfinished[stream as usize]);
        for piece in output.split_inclusive(|byte| *byte == b'\n') {
            line.extend_from_slice(piece);
            while line.strip_suffix(b"\n").unwrap_or(&line).len() > LONGEST_LINE {
                let end = character_start(&line, LONGEST_LINE);
                self.add(stream, &line[..end]);
                line.drain(..end);
            }
            if line.ends_with(b"\n") {
                self.add(stream, &line);
                line.clear();
            }
        }
        if output.is_empty() && !line.is_empty() {
            self.add(stream, &line);
            line.clear();
        }
        self.unfinished[stream as usize] = line;
        self.flush();
    }

    fn add(&mut self, stream: Stream, text: &[u8]) {
        if let Some(limits) = self.limits
            && self.size + self.batch.len() as u64 >= limits.max_size
            && self.may_rotate
        {
            self.flush();
            // While a reader has the lock or the disk refuses, the file grows on.
            self.may_rotate = self.rotate(limits).is_ok();
        }
        self.encoder
            .encode(stream, text, self.time, &mut self.batch);
        // Loki, for one, drops a line that repeats both the text and the time of the last one.
        self.time += Duration::from_nanos(1);
        if self.batch.len() >= BATCH {
            self.flush();
        }
    }

    fn rotate(&mut self, limits: Limits) -> io::Result<()> {
        // Somebody may have emptied the file.
        self.size = self.file.metadata()?.len();
        if self.size < limits.max_size {
            return Ok(());
        }
        let directory = directory(&self.path)?;
        directory.try_lock()?;
        self.file = Listing::read(&self.path)?.rotate(limits.max_files)?;
        self.size = 0;
        Ok(())
    }

    /// What the disk refuses is lost: the container must not wait for it.
    fn flush(&mut self) {
        if self.batch.is_empty() {
            return;
        }
        let mut written = self.file.write(&self.batch).unwrap_or(0);
        let torn = self.batch[..written].rsplit(|byte| *byte == b'\n').next();
        let torn = torn.map_or(0, <[u8]>::len);
        if torn > 0
            && let Ok(file) = self.file.metadata()
        {
            let _ = self.file.set_len(file.len().saturating_sub(torn as u64));
            written -= torn;
        }
        self.size += written as u64;
        self.batch.clear();
    }
}

/// Where the character begins that the byte at `at` belongs to.
fn character_start(text: &[u8], at: usize) -> usize {
    let is_start = |at: &usize| text[*at] & 0xc0 != 0x80;
    (at - 3..=at).rev().find(is_start).unwrap_or(at)
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use proptest::prelude::*;
    use serde_json::Value;

    use super::*;

    /// The records of each file, oldest first.
    fn records(log: &Path) -> Vec<(u64, Vec<Value>)> {
        let parse = |path| {
            let text = std::fs::read_to_string(path).unwrap();
            Vec::from_iter(text.lines().map(|line| serde_json::from_str(line).unwrap()))
        };
        let listing = Listing::read(log).unwrap();
        Vec::from_iter(listing.files().map(|(number, path)| (number, parse(path))))
    }

    fn texts(log: &Path) -> Vec<String> {
        let all = records(log).into_iter().flat_map(|(_, records)| records);
        Vec::from_iter(all.map(|record| record["log"].as_str().unwrap().to_owned()))
    }

    fn writer(log: &Path, max_size: u64, max_files: u64) -> LogWriter {
        let limits = Limits {
            max_size,
            max_files,
        };
        LogWriter::open(log.into(), Some(limits), Vec::new()).unwrap()
    }

    #[test]
    fn a_line_is_one_record_however_it_is_written() {
        let dir = tempfile::tempdir().unwrap();
        let log = dir.path().join("c-json.log");
        let mut writer = writer(&log, 1 << 20, 1);
        writer.write(Stream::Stdout, b"one ");
        writer.write(Stream::Stderr, b"oops\n");
        writer.write(Stream::Stdout, b"line\nlast");
        assert_eq!(texts(&log), ["oops\n", "one line\n"]);
        writer.write(Stream::Stdout, b"");
        assert_eq!(texts(&log), ["oops\n", "one line\n", "last"]);
    }

    #[test]
    fn files_have_dockers_names_and_keep_their_numbers() {
        let dir = tempfile::tempdir().unwrap();
        let log = dir.path().join("c-json.log");
        let mut writer = writer(&log, 1, 3);
        writer.write(Stream::Stdout, b"1\n2\n3\n4\n5\n");
        for (name, line) in [("", "5"), (".1", "4"), (".2", "3")] {
            let text = std::fs::read_to_string(format!("{}{name}", log.display())).unwrap();
            assert!(
                text.starts_with(&format!(r#"{{"log":"{line}\n""#)),
                "{text}"
            );
        }
        let numbers = Vec::from_iter(records(&log).into_iter().map(|(number, _)| number));
        assert_eq!(numbers, [3, 4, 5]);
    }

    #[test]
    fn a_readers_lock_and_an_emptied_file_only_put_the_rotation_off() {
        let dir = tempfile::tempdir().unwrap();
        let log = dir.path().join("c-json.log");
        let mut writer = writer(&log, 1, 1);
        let reader = directory(&log).unwrap();
        reader.lock_shared().unwrap();
        writer.write(Stream::Stdout, b"1\n2\n");
        assert_eq!(texts(&log), ["1\n", "2\n"]);
        reader.unlock().unwrap();
        std::fs::write(&log, "").unwrap();
        writer.write(Stream::Stdout, b"3\n");
        assert_eq!(records(&log)[0].0, 1);
        writer.write(Stream::Stdout, b"4\n");
        assert_eq!(texts(&log), ["4\n"]);
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]

        #[test]
        fn any_text_in_any_pieces_arrives_whole(
            lines in prop::collection::vec(("[a\"\\\\ö€😀\\x00-\\x09]{0,6}", 0..5000_usize), 1..8),
            piece in 1000..70_000_usize,
        ) {
            let text = String::from_iter(lines.iter().map(|(line, times)| line.repeat(*times) + "\n"));
            let dir = tempfile::tempdir().unwrap();
            let log = dir.path().join("c-json.log");
            let mut writer = writer(&log, 30_000, 1000);
            for piece in text.as_bytes().chunks(piece) {
                writer.write(Stream::Stdout, piece);
            }
            let texts = texts(&log);
            prop_assert_eq!(texts.concat(), text);
            for text in texts {
                prop_assert!(text.len() <= LONGEST_LINE + 1);
                prop_assert!(text.ends_with('\n') || text.len() > LONGEST_LINE - 4);
            }
        }
    }
}
