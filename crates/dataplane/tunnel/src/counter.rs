//! Counters that never repeat, whatever crashes.
//!
//! An AES-GCM key must never encrypt two packets with the same nonce. So packets are numbered by time: each key starts at the
//! nanoseconds since 1970, and as nobody sends a packet each nanosecond, a later start is always ahead of an earlier one.
//! Clocks can go back, so a file says up to which time numbers may have been used. It is written before they are.
//!
//! A copy of a host reads the same file. So each start leaves out a random part of the numbers: until one of the two hosts gives way,
//! they use different ones.
//!
//! The first line of the file is the number. A later format has `format N` as its second line, and
//! is refused. Other lines are kept.

use std::fs::File;
use std::io::{Read as _, Seek as _, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant, SystemTime};

use anyhow::{Context as _, Result, bail};
use rustix::fs::{FlockOperation, flock};

/// How far ahead numbers are reserved. They are reserved again when half of it has passed.
const RESERVED: Duration = Duration::from_secs(600);
const FORMAT: u32 = 1;
const MAX_FILE: u64 = 4096;

#[derive(Debug)]
pub struct Counters {
    file: File,
    start: u64,
    started: Instant,
    /// Numbers from here on must not be used yet.
    end: AtomicU64,
}

impl Counters {
    pub fn open(path: &Path) -> Result<Self> {
        let options = { File::options() }
            .read(true)
            .write(true)
            .create(true)
            .truncate(false)
            .mode(0o600)
            .open(path)
            .and_then(|file| disk::sync_parent(path).map(|()| file));
        let file = options.with_context(|| format!("cannot open {}", path.display()))?;
        let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH)?;
        let mut random = [0; 8];
        // aws-lc would first measure the processor's jitter, for so long on a slow host that the
        // daemon takes this process for hung.
        getrandom::fill(&mut random).context("cannot read random bytes")?;
        // Up to a minute.
        let left_out = u64::from_le_bytes(random) >> 28;
        let mut counters = Self {
            file,
            start: nanoseconds(now) + left_out,
            started: Instant::now(),
            end: AtomicU64::new(0),
        };
        let used = counters
            .reserve()
            .with_context(|| format!("cannot use {}", path.display()))?;
        if used > counters.start {
            counters.start = used + left_out;
            counters.reserve()?;
        }
        Ok(counters)
    }

    /// A number that is higher than all that were used for any key.
    pub fn now(&self) -> u64 {
        self.start + nanoseconds(self.started.elapsed())
    }

    pub fn may_use(&self, number: u64) -> bool {
        number < self.end.load(Ordering::Relaxed)
    }

    /// Must be called about once a second. Without it, no more packets are encrypted after some minutes.
    pub fn keep_reserved(&self) {
        if !self.may_use(self.now() + nanoseconds(RESERVED / 2))
            && let Err(error) = self.reserve()
        {
            tracing::error!(
                error = format!("{error:#}"),
                "cannot reserve packet numbers: the tunnel will stop sending within minutes"
            );
        }
    }

    /// Returns the former contents of the file.
    fn reserve(&self) -> Result<u64> {
        // During an upgrade, two processes use the file.
        flock(&self.file, FlockOperation::LockExclusive)?;
        let reserved = self.write();
        flock(&self.file, FlockOperation::Unlock)?;
        reserved
    }

    fn write(&self) -> Result<u64> {
        let mut file = &self.file;
        let mut text = String::new();
        file.rewind()?;
        file.take(MAX_FILE).read_to_string(&mut text)?;
        let mut lines = text.lines();
        let (number, second) = (lines.next(), lines.next());
        if let Some(format) = second.and_then(|line| line.strip_prefix("format "))
            && !format.parse().is_ok_and(|format: u32| format <= FORMAT)
        {
            bail!(
                "it has format {format}, but this version of Pontoon reads formats up to {FORMAT}: \
                 upgrade to the version that wrote it"
            );
        }
        let used = match number.unwrap_or_default().trim_end() {
            "" => 0,
            text => match text.parse() {
                Ok(used) => used,
                Err(_) => {
                    bail!("it does not contain a number: remove it once the keys have changed")
                }
            },
        };
        let end = self.now() + nanoseconds(RESERVED);
        file.rewind()?;
        // Of a constant length, so that nothing remains of the former number.
        file.write_all(format!("{:020}\n", end.max(used)).as_bytes())?;
        file.sync_data()?;
        self.end.store(end, Ordering::Relaxed);
        Ok(used)
    }
}

fn nanoseconds(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).unwrap_or(u64::MAX / 2)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_later_start_is_ahead_even_if_the_clock_went_back() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("counter");
        let first = Counters::open(&path).unwrap();
        let used = first.end.load(Ordering::Relaxed) - 1;
        assert!(first.may_use(used) && !first.may_use(used + 1));
        // As if all that was reserved had been used at once.
        let second = Counters::open(&path).unwrap();
        assert!(second.now() > used);
        assert!(second.may_use(second.now()));
        // The first process still runs, and reserves more.
        first.reserve().unwrap();
        let third = Counters::open(&path).unwrap();
        assert!(third.now() >= second.end.load(Ordering::Relaxed));
    }

    #[test]
    fn unknown_lines_are_kept_and_a_newer_format_is_refused() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let with = |rest: &str| {
            std::fs::write(file.path(), format!("{:020}\n{rest}", 1u64 << 61)).unwrap();
            let opened = Counters::open(file.path());
            assert!(
                std::fs::read_to_string(file.path())
                    .unwrap()
                    .ends_with(rest)
            );
            opened
        };
        assert!(with("").unwrap().now() >= 1 << 61);
        assert!(with("format 1\nboots 7\n").unwrap().now() >= 1 << 61);
        let error = with("format 2\n").unwrap_err();
        assert!(format!("{error:#}").contains("it has format 2"));
    }

    #[test]
    fn a_damaged_file_is_refused() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), "what").unwrap();
        let error = Counters::open(file.path()).unwrap_err();
        assert!(format!("{error:#}").contains("does not contain a number"));
    }
}
