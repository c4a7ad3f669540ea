//! Incoming and outgoing streams, one task each. Their duration, their number and their total memory are limited.

use std::{
    collections::BTreeMap,
    io,
    net::{IpAddr, SocketAddr},
    sync::{Arc, Weak},
    time::Duration,
};

use admission::{Limit, Strangers};
use parking_lot::Mutex;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    sync::{OwnedSemaphorePermit, Semaphore},
    time::timeout,
};

use super::shared::Shared;
use crate::agent::StreamId;

/// memberlist's `TCPTimeout`.
const DEADLINE: Duration = Duration::from_secs(10);
/// A stream is authenticated only by its last byte. So streams from the addresses of members and
/// those from other addresses each have these limits, and each their own `LARGE_FRAMES`.
const INCOMING: Limit = Limit {
    name: "gossip",
    per_source: 64,
    total: 256,
};
const MAX_OUTGOING: usize = 64;
/// Frames larger than this, up to 20 MiB, wait for one of `LARGE_FRAMES` permits.
const SMALL_FRAME: usize = 256 * 1024;
const LARGE_FRAMES: usize = 2;
const CHUNK: usize = 16 * 1024;

pub struct Streams {
    shared: Arc<Shared>,
    members: (Strangers, Arc<LargeFrames>),
    others: (Strangers, Arc<LargeFrames>),
    outgoing: Arc<Semaphore>,
    large_replies: Arc<LargeFrames>,
}

/// Limits how many large frames are read at once: `LARGE_FRAMES`, and one from each address.
struct LargeFrames {
    all: Arc<Semaphore>,
    by_address: Mutex<BTreeMap<IpAddr, Weak<Semaphore>>>,
}

type LargeFramePermit = [OwnedSemaphorePermit; 2];

impl LargeFrames {
    fn new() -> Arc<Self> {
        Arc::new(Self {
            all: Arc::new(Semaphore::new(LARGE_FRAMES)),
            by_address: Mutex::default(),
        })
    }

    async fn acquire(&self, from: IpAddr) -> io::Result<LargeFramePermit> {
        let own = {
            let mut known = self.by_address.lock();
            known.retain(|_, semaphore| semaphore.strong_count() > 0);
            let own = known.get(&from).and_then(Weak::upgrade);
            let own = own.unwrap_or_else(|| Arc::new(Semaphore::new(1)));
            known.insert(from, Arc::downgrade(&own));
            own
        };
        let own = own.acquire_owned().await.map_err(io::Error::other)?;
        let shared = self.all.clone().acquire_owned().await;
        Ok([own, shared.map_err(io::Error::other)?])
    }
}

impl Streams {
    pub fn new(shared: Arc<Shared>) -> Self {
        Self {
            shared,
            members: (Strangers::new(INCOMING), LargeFrames::new()),
            others: (Strangers::new(INCOMING), LargeFrames::new()),
            outgoing: Arc::new(Semaphore::new(MAX_OUTGOING)),
            large_replies: LargeFrames::new(),
        }
    }

    /// Handles an incoming stream.
    pub fn serve(&self, mut stream: TcpStream, from: SocketAddr) {
        let is_member = self.shared.lock().has_member_at(from.ip().to_canonical());
        let (open, large) = if is_member {
            &self.members
        } else {
            &self.others
        };
        let (shared, large) = (self.shared.clone(), large.clone());
        let served = open.run(from.into(), DEADLINE, async move {
            let (frame, _large) = read_frame(&mut stream, &shared, &large).await?;
            let reply = shared.with(|agent, now| agent.handle_stream(now, from, &frame));
            if let Some(reply) = reply {
                stream.write_all(&reply).await?;
            }
            stream.shutdown().await
        });
        tokio::spawn(async move {
            if let Err(error) = served.await.flatten() {
                tracing::debug!(%from, %error, "incoming gossip stream failed");
            }
        });
    }

    /// Opens a stream for the agent.
    pub fn open(&self, id: StreamId, to: SocketAddr, connect_timeout: Duration) {
        let (shared, large) = (self.shared.clone(), self.large_replies.clone());
        let permits = self.outgoing.clone();
        tokio::spawn(async move {
            let exchange = async {
                let _permit = permits.acquire_owned().await.map_err(io::Error::other)?;
                let mut stream = timeout(connect_timeout, TcpStream::connect(to)).await??;
                timeout(DEADLINE, run(&mut stream, id, &shared, &large)).await?
            };
            if let Err(error) = exchange.await {
                tracing::trace!(%to, %error, "outgoing gossip stream failed");
                shared.with(|agent, now| agent.handle_stream_failed(now, id));
            }
        });
    }
}

/// Sends the request on an open outgoing stream and reads the reply.
async fn run(
    stream: &mut TcpStream,
    id: StreamId,
    shared: &Shared,
    large: &LargeFrames,
) -> io::Result<()> {
    let Some(outgoing) = shared.with(|agent, now| agent.handle_connected(now, id)) else {
        return Ok(());
    };
    stream.write_all(&outgoing.bytes).await?;
    if outgoing.expects_reply {
        let (frame, _large) = read_frame(stream, shared, large).await?;
        shared.with(|agent, now| agent.handle_reply(now, id, &frame));
    } else {
        stream.shutdown().await?;
        shared.with(|agent, _| agent.handle_stream_done(id));
    }
    Ok(())
}

/// Reads one frame. The buffer grows with the bytes received, not with the length that the sender claims.
async fn read_frame(
    stream: &mut TcpStream,
    shared: &Shared,
    large: &LargeFrames,
) -> io::Result<(Vec<u8>, Option<LargeFramePermit>)> {
    let mut buffer = Vec::new();
    let mut permit = None;
    loop {
        let len = shared.lock().frame_len(&buffer).map_err(io::Error::other)?;
        if let Some(len) = len.filter(|len| *len <= buffer.len()) {
            buffer.truncate(len);
            return Ok((buffer, permit));
        }
        if buffer.len() >= SMALL_FRAME && permit.is_none() {
            permit = Some(large.acquire(stream.peer_addr()?.ip()).await?);
        }
        buffer.reserve(CHUNK);
        if stream.read_buf(&mut buffer).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn one_address_cannot_take_all_permits_for_large_frames() {
        let large = LargeFrames::new();
        let acquire = async |last| {
            let permit = large.acquire([10, 0, 0, last].into());
            timeout(Duration::from_millis(20), permit).await
        };
        let first = acquire(1).await.unwrap();
        assert!(acquire(1).await.is_err());
        let _second = acquire(2).await.unwrap();
        assert!(acquire(3).await.is_err());
        drop(first);
        assert!(acquire(3).await.is_ok());
    }
}
