//! Connects clients to the standard streams of a process, through pipes that its monitor gets.

use std::fs::File;
use std::io;
use std::os::fd::{AsFd, AsRawFd as _, BorrowedFd, OwnedFd};
use std::os::unix::net::UnixListener;
use std::path::Path;

use bytes::Bytes;
use engine_types::Result;
use monitor::Request;
use rustix::net::{AddressFamily, SocketAddrUnix, SocketFlags, SocketType};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::unix::pipe;
use tokio::sync::mpsc;

use super::conmon;
use crate::error::Doing;
use crate::streams::{Client, Output, StdStream};

/// The monitor's socket in the bundle.
const SOCKET: &str = "monitor.sock";
/// The most output that goes to a client in one piece.
const CHUNK: u64 = 256 << 10;

/// The socket of a monitor that is about to start.
pub(crate) struct Listener(UnixListener);

impl Listener {
    pub fn bind(bundle: &Path) -> Result<Self> {
        let bound = with_short_path(bundle, SOCKET, UnixListener::bind);
        bound.map(Self).doing("create the monitor's socket")
    }
}

impl AsFd for Listener {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

/// The path goes through a descriptor: a socket address holds 108 bytes, and paths of bundles are longer.
fn with_short_path<T>(
    bundle: &Path,
    name: &str,
    act: impl FnOnce(String) -> io::Result<T>,
) -> io::Result<T> {
    let dir = File::open(bundle)?;
    act(format!("/proc/self/fd/{}/{name}", dir.as_raw_fd()))
}

/// Does not wait for the monitor, which may hang.
fn connect(bundle: &Path, name: &str, kind: SocketType) -> io::Result<OwnedFd> {
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    let socket = rustix::net::socket_with(AddressFamily::UNIX, kind, flags, None)?;
    with_short_path(bundle, name, |path| {
        Ok(rustix::net::connect(&socket, &SocketAddrUnix::new(path)?)?)
    })?;
    Ok(socket)
}

fn send(bundle: &Path, request: Request, pipes: &[BorrowedFd<'_>]) -> io::Result<()> {
    request.send(connect(bundle, SOCKET, SocketType::STREAM)?, pipes)
}

/// Sets the terminal's size.
pub(crate) fn resize(bundle: &Path, height: u16, width: u16) -> Result<()> {
    let resized = if conmon::is_in(bundle) {
        conmon::resize(bundle, height, width)
    } else {
        send(bundle, Request::Resize { height, width }, &[])
    };
    resized.doing("resize the terminal")
}

/// Copies streams in both directions, in the background, until the process ends or the client leaves.
pub(crate) fn serve(bundle: &Path, client: Client) -> Result<()> {
    let served = if conmon::is_in(bundle) {
        connect(bundle, conmon::SOCKET, SocketType::SEQPACKET)
            .and_then(|socket| conmon::serve(socket, client))
    } else {
        serve_by_pipes(bundle, client)
    };
    served.doing("attach to the container's streams")
}

fn serve_by_pipes(bundle: &Path, client: Client) -> io::Result<()> {
    let (their_stdout, mut stdout) = pipe::pipe()?;
    let (their_stderr, stderr) = pipe::pipe()?;
    let stdin = client.stdin.is_some().then(pipe::pipe).transpose()?;
    let mut theirs = vec![their_stdout.as_fd(), their_stderr.as_fd()];
    theirs.extend(stdin.as_ref().map(|(_, theirs)| theirs.as_fd()));
    let request = match client.end_of_log {
        Some(_) => Request::AttachAfterLog,
        None => Request::Attach,
    };
    send(bundle, request, &theirs)?;

    if let Some((input, (pipe, _))) = client.stdin.zip(stdin) {
        boxed::spawn(send_input(input, pipe));
    }
    let output = client.output;
    boxed::spawn(async move {
        let copy = async {
            if let Some(end_of_log) = client.end_of_log
                && let Ok(nanos) = stdout.read_u64().await
                && let Ok(time) = jiff::Timestamp::from_nanosecond(nanos.into())
            {
                let _ = end_of_log.send(time);
            }
            tokio::join!(
                send_output(stdout, StdStream::Stdout, client.stdout.then_some(&output)),
                send_output(stderr, StdStream::Stderr, client.stderr.then_some(&output)),
            );
        };
        tokio::select! {
            () = copy => {}
            () = output.closed() => {}
        }
    });
    Ok(())
}

/// What a client has sent before it left still arrives.
async fn send_input(mut input: mpsc::Receiver<Bytes>, mut pipe: pipe::Sender) {
    while let Some(bytes) = input.recv().await {
        if pipe.write_all(&bytes).await.is_err() {
            return;
        }
    }
}

/// Without a client for this stream, the output is dropped.
async fn send_output(pipe: pipe::Receiver, stream: StdStream, client: Option<&Output>) {
    while pipe.readable().await.is_ok() {
        // A client takes memory only for the output that is on its way. Even the end needs room to be read.
        let available = rustix::io::ioctl_fionread(&pipe).unwrap_or(0);
        let mut bytes = Vec::with_capacity((available + 1).min(CHUNK) as usize);
        match pipe.try_read_buf(&mut bytes) {
            Ok(1..) => {}
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => continue,
            Ok(0) | Err(_) => return,
        }
        if let Some(client) = client
            && client.send((stream, bytes.into())).await.is_err()
        {
            return;
        }
    }
}
