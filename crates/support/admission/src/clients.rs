//! Connections that stay as long as they like, and are never closed to make room.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::watch;

use crate::limit::Limit;
use crate::source::{Counts, Source};
use crate::throttle::Throttle;

#[derive(Clone)]
pub struct Clients(Arc<Inner>);

struct Inner {
    limit: Limit,
    counts: watch::Sender<Counts>,
    warning: Throttle,
}

/// Counts a connection until it is dropped.
pub struct Permit {
    clients: Clients,
    source: Source,
}

impl Clients {
    /// The total is at most half of the files that the process may open.
    pub fn new(limit: Limit) -> Self {
        Self(Arc::new(Inner {
            limit: limit.within_open_files(2),
            counts: watch::Sender::default(),
            warning: Throttle::new(),
        }))
    }

    /// Returns `None` if the connection has to be refused. Besides the limit for each source, a
    /// group gets only three quarters of what the others leave free. So one load balancer can use
    /// most of a listener, and yet a few sources cannot fill it.
    pub fn admit(&self, source: Source) -> Option<Permit> {
        let limit = &self.0.limit;
        let mut has_room = false;
        self.0.counts.send_if_modified(|counts| {
            let free = limit.total - counts.total;
            has_room =
                counts.of_source(&source) < limit.per_source && counts.of_group(&source) < 3 * free;
            if has_room {
                counts.add(&source);
            }
            false
        });
        if !has_room && self.0.warning.is_due() {
            let listener = limit.name;
            tracing::warn!(listener, %source, "too many connections: refusing new ones");
        }
        let clients = self.clone();
        has_room.then(|| Permit { clients, source })
    }

    /// Returns the number of open connections.
    pub fn open(&self) -> usize {
        self.0.counts.borrow().total
    }

    /// Waits until no connection is open.
    pub async fn drained(&self) {
        let mut counts = self.0.counts.subscribe();
        // The sender lives as long as `self`.
        let _ = counts.wait_for(|counts| counts.total == 0).await;
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.clients.0.counts.send_if_modified(|counts| {
            counts.remove(&self.source);
            counts.total == 0
        });
    }
}

/// A stream that carries its permit, for connections that outlive the task that accepted them.
pub struct Admitted<S> {
    pub stream: S,
    pub permit: Permit,
}

impl<S: AsyncRead + Unpin> AsyncRead for Admitted<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buf)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Admitted<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, buf)
    }
    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }
    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(cx, bufs)
    }
    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::time::timeout;

    use super::*;
    use crate::source::at;

    fn clients(per_source: usize, total: usize) -> Clients {
        Clients::new(Limit {
            name: "test",
            per_source,
            total,
        })
    }

    fn take_all(clients: &Clients, address: impl Fn(u32) -> String) -> Vec<Permit> {
        let admit = |n| clients.admit(at(&address(n)));
        (0..250).filter_map(admit).collect()
    }

    #[test]
    fn greedy_sources_leave_room_and_many_small_ones_reach_the_total() {
        let clients = clients(usize::MAX, 160);
        let address = take_all(&clients, |_| "10.0.0.1".into());
        let prefix = take_all(&clients, |n| format!("fd00::{n}"));
        let small = take_all(&clients, |n| format!("10.0.1.{n}"));
        assert_eq!([address.len(), prefix.len(), small.len()], [120, 30, 10]);
    }

    #[tokio::test]
    async fn source_is_limited_until_its_connections_end() {
        let clients = clients(5, 100);
        let permits = take_all(&clients, |_| "10.0.0.1".into());
        assert_eq!((permits.len(), clients.open()), (5, 5));
        let mut drained = std::pin::pin!(clients.drained());
        let short = Duration::from_millis(20);
        assert!(timeout(short, &mut drained).await.is_err());
        drop(permits);
        timeout(short, drained).await.unwrap();
        assert!(clients.admit(at("10.0.0.1")).is_some());
    }
}
