//! The standard streams of the process: its pipes or its terminal, its log, and the attached clients.

use std::fs::File;
use std::io;
use std::os::fd::OwnedFd;
use std::time::{Duration, Instant};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::pty::{OpenptFlags, ioctl_tiocgptpeer};
use rustix::termios::{Winsize, tcsetwinsize};

use crate::channel::{Channel, NARROW, WIDE};
use crate::log_writer::LogWriter;
use crate::options::Stdin;
use crate::protocol::Request;
use crate::record::{Stream, now};

const OUTPUTS: [Stream; 2] = [Stream::Stdout, Stream::Stderr];
/// A bulk transfer is over after this time without data.
const IDLE: Duration = Duration::from_secs(1);
/// How long the processes that an exec has left behind may go on writing, as with Docker.
const LINGER: Duration = Duration::from_secs(2);

pub(crate) struct Streams {
    outputs: [Channel; 2],
    input: Channel,
    stdin: Stdin,
    terminal: Option<Terminal>,
    log: Option<LogWriter>,
    buffer: Vec<u8>,
}

struct Terminal {
    master: File,
    /// Without it, the master would hang up whenever the process closes its console, as systemd does.
    slave: Option<OwnedFd>,
}

impl Streams {
    pub fn new(stdin: Stdin, log: Option<LogWriter>) -> Self {
        Self {
            outputs: [Channel::new(), Channel::new()],
            input: Channel::new(),
            stdin,
            terminal: None,
            log,
            buffer: vec![0; NARROW],
        }
    }

    pub fn use_pipes(&mut self, stdin: Option<File>, stdout: File, stderr: File) {
        if let Some(stdin) = stdin {
            self.input.add_sink(stdin, Vec::new());
        }
        self.outputs[Stream::Stdout as usize].add_source(stdout);
        self.outputs[Stream::Stderr as usize].add_source(stderr);
    }

    pub fn use_terminal(&mut self, master: File) -> io::Result<()> {
        rustix::io::ioctl_fionbio(&master, true)?;
        self.input.add_sink(master.try_clone()?, Vec::new());
        self.outputs[Stream::Stdout as usize].add_source(master.try_clone()?);
        let flags = OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC;
        self.terminal = Some(Terminal {
            slave: ioctl_tiocgptpeer(&master, flags).ok(),
            master,
        });
        Ok(())
    }

    pub fn serve(&mut self, request: Request, pipes: Vec<OwnedFd>) {
        if let Request::Resize { height, width } = request {
            return self.resize(height, width);
        }
        let mut pipes = pipes.into_iter().map(File::from);
        for (stream, pipe) in OUTPUTS.into_iter().zip(&mut pipes) {
            let mut first = Vec::new();
            if request == Request::AttachAfterLog {
                if stream == Stream::Stdout {
                    first.extend((now().as_nanos() as u64).to_be_bytes());
                }
                if let Some(log) = &self.log {
                    first.extend(log.unfinished(stream));
                }
            }
            self.outputs[stream as usize].add_sink(pipe, first);
        }
        if let Some(pipe) = pipes.next() {
            self.input.add_source(pipe);
        }
    }

    fn resize(&self, height: u16, width: u16) {
        let size = Winsize {
            ws_row: height,
            ws_col: width,
            ws_xpixel: 0,
            ws_ypixel: 0,
        };
        if let Some(terminal) = &self.terminal {
            // This fails only for a terminal that is gone.
            let _ = tcsetwinsize(&terminal.master, size);
        }
    }

    /// Waits for the streams and for `others`, which are looked at last. Returns the events of the three channels, and of these.
    pub fn wait(
        &self,
        others: &[PollFd<'_>],
        limit: Option<Duration>,
    ) -> ([Vec<PollFlags>; 3], Vec<PollFlags>) {
        let channels = [&self.outputs[0], &self.outputs[1], &self.input];
        let lists = channels.map(Channel::poll_fds);
        let mut all = lists.concat();
        all.extend_from_slice(others);
        let is_wide = channels.iter().any(|channel| channel.is_wide());
        let limit = limit.or(is_wide.then_some(IDLE));
        let timeout = limit.and_then(|limit| Timespec::try_from(limit).ok());
        if poll(&mut all, timeout.as_ref()).is_err() {
            // The host is short of memory.
            std::thread::sleep(IDLE);
        }
        let mut events = all.iter().map(PollFd::revents);
        let own = lists.map(|list| Vec::from_iter(events.by_ref().take(list.len())));
        (own, events.collect())
    }

    /// Takes the events of [`Self::wait`]. No request may have been served since.
    pub fn transfer(&mut self, [stdout, stderr, input]: &[Vec<PollFlags>; 3]) {
        let has_pipes = self.terminal.is_none();
        for (stream, events) in OUTPUTS.into_iter().zip([stdout, stderr]) {
            let channel = &mut self.outputs[stream as usize];
            channel.narrow_after(IDLE);
            let Some(source) = channel.serve_sinks(events) else {
                continue;
            };
            let is_spliced = has_pipes && self.log.is_none() && channel.splice(source);
            if !is_spliced {
                self.copy_output(stream);
            }
        }
        self.input.narrow_after(IDLE);
        let Some(source) = self.input.serve_sinks(input) else {
            return;
        };
        if has_pipes && self.input.splice(source) {
            return;
        }
        let has_ended = self.input.copy(source, &mut self.buffer) == Some(&[]);
        if has_ended && has_pipes && self.stdin == Stdin::Once {
            self.input.close_sinks();
        }
    }

    /// Returns the number of bytes that there were.
    fn copy_output(&mut self, stream: Stream) -> usize {
        let Some(output) = self.outputs[stream as usize].copy(0, &mut self.buffer) else {
            return 0;
        };
        if let Some(log) = &mut self.log {
            log.write(stream, output);
        }
        output.len()
    }

    /// Serves the streams after the process's end, until nobody has them open. `tee` in `sh -c 'exec > >(tee log); …'` ends later.
    pub fn linger(&mut self) {
        if let Some(terminal) = &mut self.terminal {
            terminal.slave = None;
        }
        let start = Instant::now();
        while self.outputs.iter().any(Channel::has_source)
            && let Some(left) = LINGER.checked_sub(start.elapsed())
        {
            let (events, _) = self.wait(&[], Some(left));
            self.transfer(&events);
        }
    }

    /// Takes the last output of a process that has ended, and completes the log.
    pub fn finish(&mut self) {
        for stream in OUTPUTS {
            // A process that it has left behind may write for ever.
            let mut total = 0;
            while total < 2 * WIDE
                && let length @ 1.. = self.copy_output(stream)
            {
                total += length;
            }
            if let Some(log) = &mut self.log {
                log.write(stream, &[]);
            }
            self.outputs[stream as usize].close_sources();
        }
        self.input = Channel::new();
        self.terminal = None;
        self.log = None;
    }

    /// Whether a client has yet to take output.
    pub fn is_behind(&self) -> bool {
        self.outputs.iter().any(Channel::is_behind)
    }
}
