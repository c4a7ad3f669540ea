//! UDP sockets to upstreams.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use tokio::io::Interest;
use tokio::sync::mpsc;
use tokio::time::Instant;

use crate::scratch::with_scratch;
use crate::upstream::{Dial, Upstream};

/// How long a socket is used for new queries. Then another one with a new source port takes over: a port that never changes
/// is easier to guess for an attacker.
const MAX_AGE: Duration = Duration::from_secs(2);
/// Maximum number of queries that wait until the socket is open. More are lost, like any datagram may be.
const QUEUE: usize = 256;

/// A reply and its sender, or an error if the upstream is unreachable.
pub(crate) type Received = (Upstream, io::Result<Vec<u8>>);

/// A UDP socket to one upstream. It belongs to a task that ends by itself.
pub(crate) struct UpstreamSocket {
    send: mpsc::Sender<Vec<u8>>,
    stale_at: Instant,
}

impl UpstreamSocket {
    /// Returns the socket's handle, and the future that opens and serves the socket. The socket outlasts its last query by
    /// twice the `timeout`, which is longer than any upstream's turn.
    pub fn new(
        upstream: Upstream,
        timeout: Duration,
        dial: Arc<dyn Dial>,
        received: mpsc::Sender<Received>,
    ) -> (Self, impl Future<Output = ()> + Send) {
        let (send, queue) = mpsc::channel(QUEUE);
        let socket = Self {
            send,
            stale_at: Instant::now() + MAX_AGE,
        };
        let task = async move {
            if let Err(error) = run(upstream, timeout, dial, queue, &received).await {
                tracing::debug!(server = %upstream.addr, %error, "DNS upstream is unreachable");
                let _ = received.send((upstream, Err(error))).await;
            }
        };
        (socket, task)
    }

    pub fn is_stale(&self) -> bool {
        self.send.is_closed() || Instant::now() >= self.stale_at
    }

    pub fn send(&self, bytes: Vec<u8>) {
        if self.send.try_send(bytes).is_err() {
            tracing::trace!("dropping a DNS query: too many wait for the upstream's socket");
        }
    }
}

/// Serves the socket until its time is up. Fails if the socket reports an error: port unreachable or no route to the
/// upstream.
async fn run(
    upstream: Upstream,
    timeout: Duration,
    dial: Arc<dyn Dial>,
    mut queue: mpsc::Receiver<Vec<u8>>,
    received: &mpsc::Sender<Received>,
) -> io::Result<()> {
    let opened = tokio::task::spawn_blocking(move || dial.udp(upstream)).await??;
    opened.set_nonblocking(true)?;
    let socket = tokio::net::UdpSocket::from_std(opened)?;
    let end = Instant::now() + MAX_AGE + timeout * 2;
    loop {
        tokio::select! {
            () = tokio::time::sleep_until(end) => return Ok(()),
            Some(query) = queue.recv() => {
                socket.send(&query).await?;
            }
            // An ICMP error does not make the socket readable.
            ready = socket.ready(Interest::READABLE | Interest::ERROR) => {
                if ready?.is_error() {
                    let error = socket.take_error()?;
                    return Err(error.unwrap_or_else(|| io::ErrorKind::ConnectionRefused.into()));
                }
                while let Some(reply) = receive(&socket)? {
                    if received.send((upstream, Ok(reply))).await.is_err() {
                        return Ok(());
                    }
                }
            }
        }
    }
}

fn receive(socket: &tokio::net::UdpSocket) -> io::Result<Option<Vec<u8>>> {
    with_scratch(|scratch| match socket.try_recv(&mut scratch.datagram) {
        Ok(length) => Ok(Some(scratch.datagram[..length].to_vec())),
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(None),
        Err(error) => Err(error),
    })
}
