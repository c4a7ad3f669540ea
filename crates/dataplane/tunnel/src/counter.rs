//! Counters that never repeat, whatever crashes.
//!
//! An AES-GCM key must never encrypt two packets with the same nonce. So a process starts at the nanoseconds since 1970, and as
//! nobody sends a packet each nanosecond, a later start is ahead of an earlier one. Clocks can go back, so a file says up to which
//! number packets may have been sent. It is written at the start, and then once in 300 billion packets, on a thread of its own.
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
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::UNIX_EPOCH;

use anyhow::{Context as _, Result, bail};
use rustix::fs::{FlockOperation, flock};

/// How many numbers are reserved. More are reserved when half of them are used.
const RESERVED: u64 = 600_000_000_000;
/// More packets than are sent while the configuration changes.
const MARGIN: u64 = 1 << 16;
const FORMAT: u32 = 1;
const MAX_FILE: u64 = 4096;

#[derive(Debug)]
pub struct Counters {
    file: Option<File>,
    /// It stays ahead of all numbers that were used.
    ahead: AtomicU64,
    /// Numbers from here on must not be used yet.
    end: AtomicU64,
    is_reserving: AtomicBool,
}

impl Counters {
    /// For packets that have random bits in their nonces, and keys that end with the process or carry few of them. The file only
    /// spares the peers the second that it takes to follow numbers that have gone back.
    pub fn without_limit(path: &Path) -> Result<Self> {
        let start = match Self::open(path) {
            Ok(stored) => stored.unused(),
            Err(error) => {
                tracing::warn!(
                    error = format!("{error:#}"),
                    "cannot store packet numbers: going on without"
                );
                clock()? + left_out()?
            }
        };
        Ok(Self {
            file: None,
            ahead: start.into(),
            end: u64::MAX.into(),
            is_reserving: false.into(),
        })
    }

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
        let left_out = left_out()?;
        let counters = Self {
            file: Some(file),
            ahead: (clock()? + left_out).into(),
            end: 0.into(),
            is_reserving: false.into(),
        };
        let used = counters
            .reserve()
            .with_context(|| format!("cannot use {}", path.display()))?;
        if used > counters.unused() {
            counters.ahead.store(used + left_out, Ordering::Relaxed);
            counters.reserve()?;
        }
        Ok(counters)
    }

    /// A number that is higher than all that were used for any key.
    pub fn unused(&self) -> u64 {
        self.ahead.load(Ordering::Relaxed)
    }

    /// Notes that a number is about to be used. Returns whether it may be.
    pub fn claim(&self, number: u64) -> bool {
        if number + MARGIN > self.unused() {
            self.ahead.fetch_max(number + 2 * MARGIN, Ordering::Relaxed);
        }
        number < self.end.load(Ordering::Relaxed)
    }

    /// Must be called now and then. It never waits for the disk.
    pub fn keep_reserved(self: &Arc<Self>) {
        let is_due = self.unused() + RESERVED / 2 >= self.end.load(Ordering::Relaxed);
        if !is_due || self.is_reserving.swap(true, Ordering::Acquire) {
            return;
        }
        let this = self.clone();
        let reserve = move || {
            if let Err(error) = this.reserve() {
                tracing::error!(
                    error = format!("{error:#}"),
                    "cannot reserve packet numbers: the tunnel stops sending when they are used up"
                );
            }
            this.is_reserving.store(false, Ordering::Release);
        };
        if std::thread::Builder::new().spawn(reserve).is_err() {
            self.is_reserving.store(false, Ordering::Release);
        }
    }

    /// Returns the former contents of the file.
    fn reserve(&self) -> Result<u64> {
        let file = self.file.as_ref().context("there is no file")?;
        // During an upgrade, two processes use the file.
        flock(file, FlockOperation::LockExclusive)?;
        let reserved = self.write(file);
        flock(file, FlockOperation::Unlock)?;
        reserved
    }

    fn write(&self, mut file: &File) -> Result<u64> {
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
        let end = self.unused() + RESERVED;
        file.rewind()?;
        // Of a constant length, so that nothing remains of the former number.
        file.write_all(format!("{:020}\n", end.max(used)).as_bytes())?;
        file.sync_data()?;
        self.end.store(end, Ordering::Relaxed);
        Ok(used)
    }
}

fn clock() -> Result<u64> {
    Ok(UNIX_EPOCH.elapsed()?.as_nanos().try_into()?)
}

/// Up to a minute's numbers.
fn left_out() -> Result<u64> {
    // aws-lc would first measure the processor's jitter, for so long on a slow host that the
    // daemon takes this process for hung.
    Ok(getrandom::u64().context("cannot read random bytes")? >> 28)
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
        assert!(first.claim(used) && !first.claim(used + 1));
        // As if all that was reserved had been used at once.
        let second = Counters::open(&path).unwrap();
        assert!(second.unused() > used);
        assert!(second.claim(second.unused()));
        // The first process still runs, and reserves more.
        first.reserve().unwrap();
        let third = Counters::open(&path).unwrap();
        assert!(third.unused() >= second.end.load(Ordering::Relaxed));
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
        assert!(with("").unwrap().unused() >= 1 << 61);
        assert!(with("format 1\nboots 7\n").unwrap().unused() >= 1 << 61);
        let error = with("format 2\n").unwrap_err();
        assert!(format!("{error:#}").contains("it has format 2"));
    }

    #[test]
    fn packets_wait_for_no_disk() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let counters = Arc::new(Counters::open(file.path()).unwrap());
        let last = counters.unused() + RESERVED - 1;
        // The lock stalls the next write.
        flock(&file, FlockOperation::LockExclusive).unwrap();
        assert!(counters.claim(last - 1));
        counters.keep_reserved();
        assert!(counters.claim(last) && !counters.claim(last + 1));
        assert!(counters.unused() > last);
        flock(&file, FlockOperation::Unlock).unwrap();
        assert!((0..3000).any(|_| {
            std::thread::sleep(std::time::Duration::from_millis(10));
            counters.claim(last + 1)
        }));

        let unstored = Counters::without_limit(&file.path().join("no folder")).unwrap();
        assert!(unstored.claim(unstored.unused() + 2 * RESERVED));
    }

    #[test]
    fn a_damaged_file_is_refused() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), "what").unwrap();
        let error = Counters::open(file.path()).unwrap_err();
        assert!(format!("{error:#}").contains("does not contain a number"));
    }
}
