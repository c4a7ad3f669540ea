//! conmon's attach socket, which carries the standard streams of a process.
//!
//! conmon listens on a sequenced-packet socket in the bundle. A packet that it sends is one byte (2 for stdout, 3 for
//! stderr) and output. A packet that it receives is input. Shutting down our sending side closes the process's stdin.

use std::os::fd::{AsRawFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use engine_types::Result;
use rustix::io::Errno;
use rustix::net::{AddressFamily, RecvFlags, SocketAddrUnix, SocketFlags, SocketType};
use tokio::io::unix::AsyncFd;
use tokio::sync::mpsc;

use crate::error::Doing;
use crate::sockets;
use crate::streams::{Client, StdStream};

/// Largest packet that conmon sends: its buffer and the byte for the stream.
const PACKET: usize = 8192 + 1;
/// Largest packet that conmon reads: it drops the rest of a longer one.
const INPUT: usize = 8192;

/// A connection to conmon's attach socket.
pub(crate) struct Connection(Arc<AsyncFd<OwnedFd>>);

impl Connection {
    pub fn open(bundle: &Path) -> Result<Self> {
        let what = "attach to the container's streams";
        // The path goes through a descriptor: a socket address holds 108 bytes, and paths of bundles are longer.
        let dir = rustix::fs::open(
            bundle,
            rustix::fs::OFlags::PATH | rustix::fs::OFlags::CLOEXEC,
            rustix::fs::Mode::empty(),
        )
        .doing(what)?;
        let path = PathBuf::from(format!("/proc/self/fd/{}/attach", dir.as_raw_fd()));
        let socket = rustix::net::socket_with(
            AddressFamily::UNIX,
            SocketType::SEQPACKET,
            SocketFlags::CLOEXEC | SocketFlags::NONBLOCK,
            None,
        )
        .doing(what)?;
        let address = SocketAddrUnix::new(path).doing(what)?;
        rustix::net::connect(&socket, &address).doing(what)?;
        Ok(Self(Arc::new(sockets::register(socket).doing(what)?)))
    }

    /// Copies streams in both directions, in the background, until the process ends or the client leaves.
    pub fn serve(self, client: Client) {
        let Client {
            stdout,
            stderr,
            output,
            stdin,
            linger,
        } = client;
        let input = stdin.map(|stdin| boxed::spawn(send_input(self.0.clone(), stdin)));
        boxed::spawn(async move {
            let mut client = Some(output);
            let mut packet = vec![0; PACKET];
            loop {
                let gone = async {
                    match &client {
                        Some(client) => client.closed().await,
                        None => std::future::pending().await,
                    }
                };
                let received = tokio::select! {
                    received = receive(&self.0, &mut packet) => received,
                    () = gone, if !linger => break,
                };
                let Some(bytes) = received.filter(|bytes| !bytes.is_empty()) else {
                    break;
                };
                let (stream, wanted) = match bytes[0] {
                    3 => (StdStream::Stderr, stderr),
                    _ => (StdStream::Stdout, stdout),
                };
                if let Some(sender) = client.as_ref().filter(|_| wanted) {
                    let item = (stream, Bytes::copy_from_slice(&bytes[1..]));
                    if sender.send(item).await.is_err() {
                        if !linger {
                            break;
                        }
                        client = None;
                    }
                }
            }
            if let Some(input) = input {
                input.abort();
            }
        });
    }
}

async fn receive<'a>(socket: &AsyncFd<OwnedFd>, packet: &'a mut [u8]) -> Option<&'a [u8]> {
    let length = socket
        .async_io(tokio::io::Interest::READABLE, |fd| {
            let mut receive = || rustix::net::recv(fd, &mut *packet, RecvFlags::empty());
            let received = match receive() {
                // conmon closed the socket before it had read all input. The kernel reports that once, and before the last
                // output.
                Err(Errno::CONNRESET) => receive(),
                other => other,
            };
            Ok(received?.0)
        })
        .await
        .ok()?;
    Some(&packet[..length])
}

async fn send_input(socket: Arc<AsyncFd<OwnedFd>>, mut stdin: mpsc::Receiver<Bytes>) {
    while let Some(bytes) = stdin.recv().await {
        for chunk in bytes.chunks(INPUT) {
            let sent = socket
                .async_io(tokio::io::Interest::WRITABLE, |fd| {
                    Ok(rustix::net::send(
                        fd,
                        chunk,
                        rustix::net::SendFlags::NOSIGNAL,
                    )?)
                })
                .await;
            if sent.is_err() {
                return;
            }
        }
    }
    // This ends the input only: output still arrives.
    let _ = rustix::net::shutdown(socket.get_ref(), rustix::net::Shutdown::Write);
}

/// Sets the terminal's size.
pub(crate) fn resize(bundle: &Path, height: u16, width: u16) -> Result<()> {
    control(bundle, &format!("1 {height} {width}\n")).doing("resize the terminal")
}

/// Asks conmon to continue the log in a new file.
pub(crate) fn reopen_log(bundle: &Path) -> Result<()> {
    control(bundle, "2 0 0\n").doing("ask conmon for a new log file")
}

/// Writes to conmon's control fifo.
fn control(bundle: &Path, message: &str) -> std::io::Result<()> {
    use std::io::Write;
    use std::os::unix::fs::OpenOptionsExt;
    let mut control = std::fs::OpenOptions::new()
        .write(true)
        .custom_flags(rustix::fs::OFlags::NONBLOCK.bits().cast_signed())
        .open(bundle.join("ctl"))?;
    control.write_all(message.as_bytes())
}
