//! HTTP/2 streams as byte streams, and the limits of their connection.

use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use h2::{Ping, PingPong, RecvStream, SendStream};
use hyper::body::Bytes;
use tokio::io::{AsyncRead, AsyncWrite, Join, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

pub(super) const MAX_STREAMS: u32 = 2000;
/// Bytes of one stream that may wait for their reader.
pub(super) const STREAM_WINDOW: u32 = 1 << 20;
/// Streams that nobody reads can never use it up.
pub(super) const CONNECTION_WINDOW: u32 = MAX_STREAMS * STREAM_WINDOW;
pub(super) const MAX_FRAME: u32 = 32 << 10;
pub(super) const MAX_HEADERS: u32 = 4 << 10;
const PING_INTERVAL: Duration = Duration::from_secs(10);
pub(super) const ANSWER_TIMEOUT: Duration = Duration::from_secs(20);

/// A connection to a node's Engine API. `shutdown` ends its input, and dropping it hangs up.
pub type Stream = Join<Reader, Writer>;

pub struct Reader {
    frames: RecvStream,
    rest: Bytes,
}

impl Reader {
    pub(super) fn new(frames: RecvStream) -> Self {
        let rest = Bytes::new();
        Self { frames, rest }
    }
}

impl AsyncRead for Reader {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        while self.rest.is_empty() {
            match ready!(self.frames.poll_data(context)) {
                Some(Ok(data)) => self.rest = data,
                Some(Err(error)) if error.reason() != Some(h2::Reason::NO_ERROR) => {
                    return Poll::Ready(Err(io::Error::other(error)));
                }
                _ => return Poll::Ready(Ok(())),
            }
        }
        let length = self.rest.len().min(buffer.remaining());
        buffer.put_slice(&self.rest.split_to(length));
        // A stream that has ended needs no window.
        let _ = self.frames.flow_control().release_capacity(length);
        Poll::Ready(Ok(()))
    }
}

pub struct Writer(pub(super) SendStream<Bytes>);

impl Writer {
    /// Returns when the other side has hung up, or the connection is lost.
    pub(super) async fn reset(&mut self) {
        let _ = poll_fn(|context| self.0.poll_reset(context)).await;
    }
}

impl AsyncWrite for Writer {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        data: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.0.reserve_capacity(data.len());
        while self.0.capacity() == 0 && !data.is_empty() {
            let Some(Ok(_)) = ready!(self.0.poll_capacity(context)) else {
                return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()));
            };
        }
        let length = data.len().min(self.0.capacity());
        let frame = Bytes::copy_from_slice(&data[..length]);
        self.0.send_data(frame, false).map_err(io::Error::other)?;
        Poll::Ready(Ok(length))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        let ended = self.0.send_data(Bytes::new(), true);
        Poll::Ready(ended.map_err(io::Error::other))
    }
}

/// Keeps unsent data in h2, where streams take turns. On a slow link, one stream would otherwise
/// fill the socket for seconds.
pub(super) fn shorten_queues<T>(
    tcp: &TcpStream,
    tls: &mut rustls::ConnectionCommon<T>,
) -> io::Result<()> {
    tls.set_buffer_limit(Some(MAX_FRAME as usize));
    socket2::SockRef::from(tcp).set_tcp_notsent_lowat(MAX_FRAME)
}

/// Returns when the other side stops answering. The pings also keep a NAT's mapping.
pub(super) async fn silence(mut pings: Option<PingPong>) -> io::Error {
    while let Some(pings) = &mut pings {
        // h2 does not read while it cannot send its ping, so both sides must not ping at once.
        sleep(retry::jittered(PING_INTERVAL)).await;
        let Ok(Ok(_)) = timeout(ANSWER_TIMEOUT, pings.ping(Ping::opaque())).await else {
            break;
        };
    }
    io::ErrorKind::TimedOut.into()
}
