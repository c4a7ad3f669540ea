//! Connections to the receivers of logs.

use std::io::{Error, ErrorKind, Result};
use std::os::fd::{AsFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use retry::Backoff;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpStream, UdpSocket, UnixDatagram, UnixStream};

use crate::sockets::unread;

/// Where the log goes: a host and its port, or a path.
#[derive(Clone, Debug)]
pub(crate) enum Address {
    Udp((String, u16)),
    Tcp((String, u16)),
    Tls((String, u16), Arc<ClientConfig>),
    Unix(PathBuf),
    Datagram(PathBuf),
    /// The first of these sockets that exists.
    Local(&'static [&'static str]),
}

/// Encoded messages.
#[derive(Debug, Default)]
pub(crate) struct Packets {
    /// Each is one datagram; streams get them without a gap.
    pub packets: Vec<Vec<u8>>,
    /// The end of the receiver's answer, if it confirms messages.
    pub answer: Option<Vec<u8>>,
}

pub(crate) enum Connection {
    Udp(UdpSocket),
    Datagram(UnixDatagram),
    Stream {
        stream: Box<dyn Stream>,
        /// The same socket without TLS.
        socket: OwnedFd,
    },
}

pub(crate) trait Stream: AsyncRead + AsyncWrite + Unpin + Send + Sync {}

impl<T: AsyncRead + AsyncWrite + Unpin + Send + Sync> Stream for T {}

impl Address {
    /// The path of a Unix socket.
    pub fn socket(&self) -> Option<&Path> {
        match self {
            Self::Unix(path) | Self::Datagram(path) => Some(path),
            _ => None,
        }
    }

    pub async fn connect(&self) -> Result<Connection> {
        let stream =
            |stream: Box<dyn Stream>, socket: OwnedFd| Connection::Stream { stream, socket };
        Ok(match self {
            Self::Udp(host) => {
                let address = tokio::net::lookup_host(host).await?.next();
                let address = address.ok_or(ErrorKind::AddrNotAvailable)?;
                let any = if address.is_ipv4() {
                    "0.0.0.0:0"
                } else {
                    "[::]:0"
                };
                let socket = UdpSocket::bind(any).await?;
                socket.connect(address).await?;
                Connection::Udp(socket)
            }
            Self::Tcp(host) => {
                let tcp = TcpStream::connect(host).await?;
                let socket = tcp.as_fd().try_clone_to_owned()?;
                stream(Box::new(tcp), socket)
            }
            Self::Tls(host, config) => {
                let tcp = TcpStream::connect(host).await?;
                let socket = tcp.as_fd().try_clone_to_owned()?;
                let name = ServerName::try_from(host.0.clone()).map_err(Error::other)?;
                let tls = tokio_rustls::TlsConnector::from(config.clone());
                stream(Box::new(tls.connect(name, tcp).await?), socket)
            }
            Self::Unix(path) => {
                let unix = UnixStream::connect(path).await?;
                let socket = unix.as_fd().try_clone_to_owned()?;
                stream(Box::new(unix), socket)
            }
            Self::Datagram(path) => {
                let socket = UnixDatagram::unbound()?;
                socket.connect(path)?;
                Connection::Datagram(socket)
            }
            Self::Local(paths) => {
                let mut paths = paths.iter().map(PathBuf::from);
                let path = paths.find(|path| path.exists());
                let socket = UnixDatagram::unbound()?;
                socket.connect(path.ok_or(ErrorKind::NotFound)?)?;
                Connection::Datagram(socket)
            }
        })
    }
}

impl std::fmt::Display for Address {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Udp((host, port)) => write!(f, "udp://{}", host_port::join(host, *port)),
            Self::Tcp((host, port)) => write!(f, "tcp://{}", host_port::join(host, *port)),
            Self::Tls((host, port), _) => write!(f, "tls://{}", host_port::join(host, *port)),
            Self::Unix(path) | Self::Datagram(path) => write!(f, "{}", path.display()),
            Self::Local(paths) => write!(f, "{}", paths.join(" or ")),
        }
    }
}

impl Connection {
    /// Sends messages, and waits until the receiver's host has them, as far as the protocol tells.
    pub async fn send(&mut self, packets: &Packets) -> Result<()> {
        match self {
            Self::Udp(socket) => {
                for packet in &packets.packets {
                    skip_too_long(socket.send(packet).await)?;
                }
                // The kernel reports a port that is closed on this host at once.
                socket.take_error()?.map_or(Ok(()), Err)
            }
            Self::Datagram(socket) => {
                for packet in &packets.packets {
                    skip_too_long(socket.send(packet).await)?;
                }
                Ok(())
            }
            Self::Stream { stream, socket } => {
                // What is written after the receiver has closed the connection is lost.
                check_open(stream)?;
                for packet in &packets.packets {
                    stream.write_all(packet).await?;
                }
                stream.flush().await?;
                if let Some(answer) = &packets.answer {
                    return expect(stream, answer).await;
                }
                let mut backoff =
                    Backoff::new(Duration::from_millis(1), Duration::from_millis(200));
                while unread(&*socket)? > 0 {
                    check_open(stream)?;
                    tokio::time::sleep(backoff.pause()).await;
                }
                Ok(())
            }
        }
    }
}

/// A message that no datagram can hold must not keep the others back.
fn skip_too_long(sent: Result<usize>) -> Result<()> {
    match sent {
        Err(error) if error.raw_os_error() == Some(rustix::io::Errno::MSGSIZE.raw_os_error()) => {
            tracing::warn!("dropped a log message that is too long for a datagram");
            Ok(())
        }
        other => other.map(drop),
    }
}

/// Fails if the receiver has closed the connection. Ignores what it sends.
fn check_open(stream: &mut Box<dyn Stream>) -> Result<()> {
    let mut buffer = [0; 256];
    while let Some(read) = stream.read(&mut buffer).now_or_never() {
        if read? == 0 {
            return Err(ErrorKind::ConnectionReset.into());
        }
    }
    Ok(())
}

/// Reads until the answer has come.
async fn expect(stream: &mut Box<dyn Stream>, answer: &[u8]) -> Result<()> {
    let (mut buffer, mut read) = ([0; 256], Vec::new());
    while !read.ends_with(answer) {
        let length = stream.read(&mut buffer).await?;
        if length == 0 || read.len() > 1024 {
            return Err(Error::other("the receiver did not confirm the messages"));
        }
        read.extend_from_slice(&buffer[..length]);
    }
    Ok(())
}
