//! Talks to conmon, the monitor of containers that have run since release 0.6.0 or earlier.
//!
//! conmon listens on a sequenced-packet socket in the bundle. A packet that it sends is one byte (2 for stdout, 3 for
//! stderr) and output. A packet that it receives is input. Shutting down our sending side closes the process's stdin.

use std::io;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use rustix::io::Errno;
use rustix::net::RecvFlags;
use tokio::io::unix::AsyncFd;
use tokio::sync::mpsc;

use crate::files::overlay;
use crate::sockets;
use crate::streams::{Client, StdStream};

pub(super) const PID_FILE: &str = "conmon.pid";
pub(super) const SOCKET: &str = "attach";
/// A directory of the bundle to which conmon writes `exit` and `oom` too. It is on a tmpfs of its own.
pub(super) const SPARE: &str = "spare";

/// Largest packet that conmon sends: its buffer and the byte for the stream.
const PACKET: usize = 8192 + 1;
/// Largest packet that conmon reads: it drops the rest of a longer one.
const INPUT: usize = 8192;

pub(crate) fn is_in(bundle: &Path) -> bool {
    bundle.join(PID_FILE).exists()
}

/// Unmounts the tmpfs of [`SPARE`]. Call this only while no container runs.
pub(crate) fn unmount_spares(exec_root: &Path) {
    let _ = overlay::unmount(&exec_root.join("exits"));
}

pub(super) fn serve(socket: OwnedFd, client: Client) -> io::Result<()> {
    let socket = Arc::new(sockets::register(socket)?);
    let Client {
        stdout,
        stderr,
        output,
        stdin,
        linger,
        ..
    } = client;
    let input = stdin.map(|stdin| boxed::spawn(send_input(socket.clone(), stdin)));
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
                received = receive(&socket, &mut packet) => received,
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
    Ok(())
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

pub(super) fn resize(bundle: &Path, height: u16, width: u16) -> io::Result<()> {
    control(bundle, &format!("1 {height} {width}\n"))
}

/// Asks conmon to continue the log in a new file.
pub(crate) fn reopen_log(bundle: &Path) -> io::Result<()> {
    control(bundle, "2 0 0\n")
}

/// Writes to conmon's control fifo.
fn control(bundle: &Path, message: &str) -> io::Result<()> {
    use std::io::Write;
    use std::os::unix::fs::OpenOptionsExt;
    let mut control = std::fs::OpenOptions::new()
        .write(true)
        .custom_flags(rustix::fs::OFlags::NONBLOCK.bits().cast_signed())
        .open(bundle.join("ctl"))?;
    control.write_all(message.as_bytes())
}
