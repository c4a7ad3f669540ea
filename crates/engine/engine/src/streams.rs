//! Standard streams of containers and execs, as they pass between a client and the task that serves it.

use bytes::Bytes;
use tokio::sync::{mpsc, oneshot};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StdStream {
    Stdin = 0,
    Stdout = 1,
    Stderr = 2,
    /// An error of the daemon, which ends the output. Clients do not take it for a line of the log.
    DaemonError = 3,
}

/// How many pieces of a stream wait for their receiver. Each may have 256 KiB.
const QUEUE: usize = 4;

/// Sends the output of a process or a log to a client.
pub(crate) type Output = mpsc::Sender<(StdStream, Bytes)>;

/// An open connection to a process's streams, for the caller of the engine.
pub struct Attached {
    /// The process has a terminal: its output is one raw stream, all of it `Stdout`.
    pub tty: bool,
    /// Ends when the process (or the log) ends.
    pub output: mpsc::Receiver<(StdStream, Bytes)>,
    /// Dropping the sender closes the process's stdin.
    pub stdin: Option<mpsc::Sender<Bytes>>,
}

/// The other end of an [`Attached`]: an attached client, for the task that copies its streams.
pub(crate) struct Client {
    pub stdout: bool,
    pub stderr: bool,
    pub output: Output,
    pub stdin: Option<mpsc::Receiver<Bytes>>,
    /// Keep the connection to a conmon, and read on, after the client has gone: conmon would close the process's stdin.
    pub linger: bool,
    /// For a client that reads the log first: gets the time up to which the log has what the streams lack. If it is
    /// dropped, that time is now.
    pub end_of_log: Option<oneshot::Sender<jiff::Timestamp>>,
}

impl Client {
    pub fn new(
        tty: bool,
        stdin: bool,
        stdout: bool,
        stderr: bool,
        linger: bool,
    ) -> (Attached, Self) {
        let (output, received) = mpsc::channel(QUEUE);
        let (input, stdin) = match stdin.then(|| mpsc::channel(QUEUE)) {
            Some((send, receive)) => (Some(send), Some(receive)),
            None => (None, None),
        };
        let attached = Attached {
            tty,
            output: received,
            stdin: input,
        };
        let client = Self {
            stdout,
            stderr,
            output,
            stdin,
            linger,
            end_of_log: None,
        };
        (attached, client)
    }
}
