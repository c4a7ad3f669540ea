//! The protocol between the daemon and a process: one JSON value per line.
//!
//! The process first sends a [`Greeting`]. The daemon then sends configurations, and the process
//! answers each with its status or with an error message, also one that it does not understand. A
//! status must not be a string.
//!
//! A daemon configures only processes of its own executable. To those of another release, it sends
//! nothing but the default configuration, which stops them.

use std::io;
use std::os::fd::{AsFd as _, AsRawFd as _};
use std::os::unix::net::UnixListener as StdListener;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{UnixListener, UnixStream};

use crate::process::{FileId, program};

/// The version of the protocol.
pub(crate) const VERSION: u64 = 1;

/// No process takes this for a configuration, so one that works answers it with an error.
pub(crate) const PROBE: &str = "probe";

/// An array: the two numbers that identify the process's executable, then the version of its
/// protocol unless that is 1. Further elements are ignored.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Greeting(Vec<serde_json::Value>);

impl Greeting {
    fn own() -> io::Result<Self> {
        let (device, inode) = program()?;
        Ok(Self(vec![device.into(), inode.into()]))
    }

    fn number(&self, position: usize) -> Option<u64> {
        self.0.get(position)?.as_u64()
    }

    pub fn program(&self) -> Option<FileId> {
        self.number(0).zip(self.number(1))
    }

    pub fn version(&self) -> u64 {
        self.number(2).unwrap_or(1)
    }
}

#[derive(Serialize, Deserialize)]
#[serde(untagged)]
pub(crate) enum Answer<S> {
    Failed(String),
    Done(S),
}

/// One end of a connection.
#[derive(Debug)]
pub struct Connection {
    stream: BufReader<UnixStream>,
    /// The part of the next line that has been read, so that a cancelled `receive` loses nothing.
    line: Vec<u8>,
}

impl Connection {
    pub fn new(stream: UnixStream) -> Self {
        Self {
            stream: BufReader::new(stream),
            line: Vec::new(),
        }
    }

    pub async fn send(&mut self, value: &impl Serialize) -> io::Result<()> {
        let mut line = serde_json::to_vec(value)?;
        line.push(b'\n');
        self.stream.write_all(&line).await
    }

    pub async fn receive<T: DeserializeOwned>(&mut self) -> io::Result<T> {
        self.stream.read_until(b'\n', &mut self.line).await?;
        let line = std::mem::take(&mut self.line);
        match line.last() {
            Some(b'\n') => Ok(serde_json::from_slice(&line)?),
            _ => Err(io::ErrorKind::UnexpectedEof.into()),
        }
    }

    /// Returns when the other end has closed the connection, if it sends nothing until then.
    pub async fn closed(&mut self) {
        let _ = self.stream.fill_buf().await;
    }
}

/// The process's end: receives configurations from the daemon, and from the next one when that has restarted.
#[derive(Debug)]
pub struct Control {
    listener: UnixListener,
    daemon: Option<Connection>,
}

impl Control {
    /// The standard input is a listening unix socket.
    pub fn from_stdin() -> io::Result<Self> {
        // It listens already, but this tells the daemon which process it is connected to.
        rustix::net::listen(io::stdin(), 128)?;
        let listener = StdListener::from(io::stdin().as_fd().try_clone_to_owned()?);
        listener.set_nonblocking(true)?;
        Ok(Self {
            listener: UnixListener::from_std(listener)?,
            daemon: None,
        })
    }

    /// Closes the socket, for a process that only finishes its work. To the daemon, it has ended.
    pub fn close(self) -> io::Result<()> {
        let null = std::fs::File::open("/dev/null")?;
        // SAFETY: both descriptors are open and stay open, and no value owns the standard input.
        if unsafe { libc::dup2(null.as_raw_fd(), libc::STDIN_FILENO) } < 0 {
            return Err(io::Error::last_os_error());
        }
        Ok(())
    }

    /// Returns the next configuration. It can be cancelled at any time.
    pub async fn next<C: DeserializeOwned>(&mut self) -> io::Result<C> {
        loop {
            if let Some(configuration) = self.next_or_closed().await? {
                return Ok(configuration);
            }
        }
    }

    /// Like [`Self::next`], but returns `None` when a daemon has closed its connection.
    pub async fn next_or_closed<C: DeserializeOwned>(&mut self) -> io::Result<Option<C>> {
        loop {
            let request = async {
                match &mut self.daemon {
                    Some(daemon) => daemon.receive().await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                connected = self.listener.accept() => {
                    let mut next = Connection::new(connected?.0);
                    let sent = next.send(&Greeting::own()?).await;
                    self.daemon = sent.is_ok().then_some(next);
                }
                configuration = request => match configuration {
                    Ok(configuration) => return Ok(Some(configuration)),
                    Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                        let error = format!("the process does not know this message: {error}");
                        self.answer::<()>(Err(error)).await;
                    }
                    Err(_) => {
                        self.daemon = None;
                        return Ok(None);
                    }
                }
            }
        }
    }

    /// Answers the last configuration: with a status, or with the reason why the former one still applies.
    pub async fn answer<S: Serialize>(&mut self, result: Result<S, String>) {
        let answer = match result {
            Ok(status) => Answer::Done(status),
            Err(error) => Answer::Failed(error),
        };
        if let Some(daemon) = &mut self.daemon {
            // The next read notices a daemon that has gone.
            let _ = daemon.send(&answer).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn unknown_message_is_answered_and_the_connection_stays() {
        let dir = tempfile::tempdir().unwrap();
        let socket = dir.path().join("socket");
        let mut control = Control {
            listener: UnixListener::bind(&socket).unwrap(),
            daemon: None,
        };
        let daemon = async {
            let mut process = Connection::new(UnixStream::connect(&socket).await.unwrap());
            // Daemons that know no versions read exactly two numbers.
            assert_eq!(
                process.receive::<FileId>().await.unwrap(),
                program().unwrap()
            );
            process.send(&"drain").await.unwrap();
            let answer: String = process.receive().await.unwrap();
            assert!(answer.contains("does not know this message"), "{answer}");
            process.send(&7).await.unwrap();
        };
        let (configuration, ()) = tokio::join!(control.next::<u32>(), daemon);
        assert_eq!(configuration.unwrap(), 7);
    }
}
