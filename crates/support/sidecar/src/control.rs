//! The protocol between the daemon and a process: one JSON value per line.
//!
//! The process first sends a [`Greeting`]. The daemon then sends configurations, and the process
//! answers each with its status or with an error message, also one that it does not understand. A
//! status must not be a string.
//!
//! A daemon configures only processes of its own executable. To those of another release, it sends
//! nothing but the default configuration, which stops them, and the socket to their successor.

use std::io;
use std::os::fd::{AsFd as _, AsRawFd as _, OwnedFd};
use std::os::unix::net::UnixListener as StdListener;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{
    AsyncBufReadExt as _, AsyncRead, AsyncWriteExt as _, BufReader, Interest, ReadBuf,
};
use tokio::net::{UnixListener, UnixStream};

use crate::descriptors::{self, Successor};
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

/// The message that comes with a descriptor.
#[derive(Serialize, Deserialize)]
pub(crate) enum Passed {
    Successor,
    Connection,
}

/// News from the daemon.
pub enum Event<C> {
    Configuration(C),
    Successor(Successor),
    /// A client's connection, which the daemon has accepted for this process.
    Connection(OwnedFd),
    /// The daemon has closed its connection.
    Closed,
}

/// A socket that keeps the descriptors which arrive with its bytes.
#[derive(Debug)]
struct Socket {
    stream: UnixStream,
    descriptors: Vec<OwnedFd>,
}

impl AsyncRead for Socket {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        loop {
            ready!(this.stream.poll_read_ready(context))?;
            let read = || {
                descriptors::receive(
                    &this.stream,
                    buffer.initialize_unfilled(),
                    &mut this.descriptors,
                )
            };
            match this.stream.try_io(Interest::READABLE, read) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                read => return Poll::Ready(read.map(|len| buffer.advance(len))),
            }
        }
    }
}

/// One end of a connection.
#[derive(Debug)]
pub struct Connection {
    stream: BufReader<Socket>,
    /// The part of the next line that has been read, so that a cancelled `receive` loses nothing.
    line: Vec<u8>,
}

impl Connection {
    pub fn new(stream: UnixStream) -> Self {
        Self {
            stream: BufReader::new(Socket {
                stream,
                descriptors: Vec::new(),
            }),
            line: Vec::new(),
        }
    }

    pub async fn send(&mut self, value: &impl Serialize) -> io::Result<()> {
        let mut line = serde_json::to_vec(value)?;
        line.push(b'\n');
        self.stream.get_mut().stream.write_all(&line).await
    }

    /// Sends both in one call, so that the descriptor arrives with its message.
    pub(crate) async fn pass(&mut self, message: Passed, descriptor: OwnedFd) -> io::Result<()> {
        let line = serde_json::to_string(&message)? + "\n";
        let stream = &self.stream.get_ref().stream;
        let send = || descriptors::send(stream, line.as_bytes(), &[descriptor.as_fd()]);
        stream.async_io(Interest::WRITABLE, send).await.map(drop)
    }

    pub async fn receive<T: DeserializeOwned>(&mut self) -> io::Result<T> {
        Ok(serde_json::from_slice(&self.receive_line().await?)?)
    }

    async fn receive_event<C: DeserializeOwned>(&mut self) -> io::Result<Event<C>> {
        let line = self.receive_line().await?;
        let Some(descriptor) = self.stream.get_mut().descriptors.pop() else {
            return Ok(Event::Configuration(serde_json::from_slice(&line)?));
        };
        Ok(match serde_json::from_slice(&line)? {
            Passed::Successor => Event::Successor(Successor(descriptor)),
            Passed::Connection => Event::Connection(descriptor),
        })
    }

    async fn receive_line(&mut self) -> io::Result<Vec<u8>> {
        self.stream.read_until(b'\n', &mut self.line).await?;
        let line = std::mem::take(&mut self.line);
        match line.last() {
            Some(b'\n') => Ok(line),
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
            match self.next_event().await? {
                Event::Configuration(configuration) => return Ok(Some(configuration)),
                Event::Closed => return Ok(None),
                Event::Successor(_) | Event::Connection(_) => {}
            }
        }
    }

    /// Like [`Self::next`], for a process that shares or takes descriptors. Only a configuration needs an answer.
    pub async fn next_event<C: DeserializeOwned>(&mut self) -> io::Result<Event<C>> {
        loop {
            let request = async {
                match &mut self.daemon {
                    Some(daemon) => daemon.receive_event().await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                connected = self.listener.accept() => {
                    let mut next = Connection::new(connected?.0);
                    let sent = next.send(&Greeting::own()?).await;
                    self.daemon = sent.is_ok().then_some(next);
                }
                event = request => match event {
                    Ok(event @ Event::Configuration(_)) => return Ok(event),
                    Ok(event) => {
                        self.answer(Ok(())).await;
                        return Ok(event);
                    }
                    Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                        let error = format!("the process does not know this message: {error}");
                        self.answer::<()>(Err(error)).await;
                    }
                    Err(_) => {
                        self.daemon = None;
                        return Ok(Event::Closed);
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

        let (passed, kept) = std::os::unix::net::UnixStream::pair().unwrap();
        control.daemon = None;
        let mut process = Connection::new(UnixStream::connect(&socket).await.unwrap());
        process
            .pass(Passed::Successor, passed.into())
            .await
            .unwrap();
        let Event::Successor(successor) = control.next_event::<u32>().await.unwrap() else {
            panic!("the descriptor is lost");
        };
        successor.share(&[io::stdin().as_fd()]);
        assert_eq!(rustix::io::read(kept, &mut [0; 1]), Ok(1));
    }
}
