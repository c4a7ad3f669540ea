//! One standard stream: output goes from the process to all clients, and input from any client to the process.
//!
//! Nothing here blocks. While one receiver is behind, the channel reads no more, so the writer waits.

use std::fs::File;
use std::io::{ErrorKind, Read as _, Write as _};
use std::time::{Duration, Instant};

use rustix::event::{PollFd, PollFlags};
use rustix::pipe::{SpliceFlags, fcntl_setpipe_size, splice};

/// The capacity of a new pipe.
pub(crate) const NARROW: usize = 64 << 10;
/// The capacity of pipes during a bulk transfer. They keep it no longer, because all pipes of root share one budget,
/// beyond which the pipes in containers get a single page.
pub(crate) const WIDE: usize = 1 << 20;
/// A bulk transfer has moved this much without a longer gap than [`BULK_GAP`].
const BULK: usize = 256 << 10;
const BULK_GAP: Duration = Duration::from_millis(10);
/// Lets a slow writer of bulk data fill the pipe, which saves three processes a wake-up for each of its writes.
const GATHER: Duration = Duration::from_micros(300);

pub(crate) struct Channel {
    sources: Vec<File>,
    sinks: Vec<Sink>,
    /// The bytes that have passed since the last gap, and when the last ones did.
    burst: (usize, Instant),
    is_wide: bool,
}

struct Sink {
    file: File,
    /// What the file has not taken yet.
    pending: Vec<u8>,
    is_closed: bool,
}

impl Sink {
    fn write(&mut self, mut bytes: &[u8]) {
        if self.pending.is_empty() && !bytes.is_empty() {
            match self.file.write(bytes) {
                Ok(written) => bytes = &bytes[written..],
                Err(error) => self.is_closed = error.kind() != ErrorKind::WouldBlock,
            }
        }
        self.pending.extend_from_slice(bytes);
    }
}

impl Channel {
    pub fn new() -> Self {
        Self {
            sources: Vec::new(),
            sinks: Vec::new(),
            burst: (0, Instant::now()),
            is_wide: false,
        }
    }

    pub fn add_source(&mut self, file: File) {
        self.sources.push(file);
    }

    /// The sink gets `first` before all that follows.
    pub fn add_sink(&mut self, file: File, first: Vec<u8>) {
        self.sinks.push(Sink {
            file,
            pending: first,
            is_closed: false,
        });
    }

    pub fn close_sources(&mut self) {
        self.sources.clear();
    }

    pub fn close_sinks(&mut self) {
        self.sinks.clear();
    }

    pub fn has_source(&self) -> bool {
        !self.sources.is_empty()
    }

    pub fn is_behind(&self) -> bool {
        self.sinks.iter().any(|sink| !sink.pending.is_empty())
    }

    pub fn is_wide(&self) -> bool {
        self.is_wide
    }

    /// Lists the sinks, and then the sources if they are to be read.
    pub fn poll_fds(&self) -> Vec<PollFd<'_>> {
        let mut all = Vec::new();
        for sink in &self.sinks {
            let mut flags = PollFlags::empty();
            flags.set(PollFlags::OUT, !sink.pending.is_empty());
            all.push(PollFd::new(&sink.file, flags));
        }
        if !self.is_behind() {
            let sources = self.sources.iter();
            all.extend(sources.map(|source| PollFd::new(source, PollFlags::IN)));
        }
        all
    }

    /// Takes the events of [`Self::poll_fds`], and serves the sinks. Returns a source that can be read.
    pub fn serve_sinks(&mut self, events: &[PollFlags]) -> Option<usize> {
        let (of_sinks, of_sources) = events.split_at(self.sinks.len());
        for (sink, event) in self.sinks.iter_mut().zip(of_sinks) {
            if event.intersects(PollFlags::ERR | PollFlags::HUP) {
                sink.is_closed = true;
            } else if event.contains(PollFlags::OUT) {
                let pending = std::mem::take(&mut sink.pending);
                sink.write(&pending);
            }
        }
        self.sinks.retain(|sink| !sink.is_closed);
        of_sources.iter().position(|event| !event.is_empty())
    }

    /// Passes data from a pipe to the only sink without copying it. Returns false if [`Self::copy`] has to do it.
    pub fn splice(&mut self, source: usize) -> bool {
        let [sink] = &self.sinks[..] else {
            return false;
        };
        let source = &self.sources[source];
        match splice(source, None, &sink.file, None, WIDE, SpliceFlags::NONBLOCK) {
            Ok(length @ 1..) => self.note_transfer(length),
            _ => return false,
        }
        if self.is_wide && self.burst.0 >= BULK {
            std::thread::sleep(GATHER);
        }
        true
    }

    /// Passes on what a source has, and returns it. It is empty at the source's end, and `None` if there is nothing to read.
    pub fn copy<'a>(&mut self, source: usize, buffer: &'a mut [u8]) -> Option<&'a [u8]> {
        let length = match self.sources.get(source)?.read(buffer) {
            Err(error) if error.kind() == ErrorKind::WouldBlock => return None,
            result => result.unwrap_or(0),
        };
        if length == 0 {
            self.sources.remove(source);
        }
        for sink in &mut self.sinks {
            sink.write(&buffer[..length]);
        }
        self.sinks.retain(|sink| !sink.is_closed);
        self.note_transfer(length);
        Some(&buffer[..length])
    }

    fn note_transfer(&mut self, length: usize) {
        let now = Instant::now();
        let (bytes, last) = self.burst;
        let before = if now - last < BULK_GAP { bytes } else { 0 };
        self.burst = (before.saturating_add(length), now);
        if self.burst.0 >= BULK && !self.is_wide && !self.sinks.is_empty() {
            self.resize_pipes(WIDE);
            self.is_wide = true;
        }
    }

    /// Gives the pipes their usual capacity back, if nothing has passed for this long.
    pub fn narrow_after(&mut self, idle: Duration) {
        if self.is_wide && (self.sinks.is_empty() || self.burst.1.elapsed() >= idle) {
            self.is_wide = !self.resize_pipes(NARROW);
        }
    }

    /// Returns false if a pipe holds too much for that size.
    fn resize_pipes(&self, size: usize) -> bool {
        let sinks = self.sinks.iter().map(|sink| &sink.file);
        let mut is_done = true;
        for pipe in self.sources.iter().chain(sinks) {
            is_done &= fcntl_setpipe_size(pipe, size) != Err(rustix::io::Errno::BUSY);
        }
        is_done
    }
}
