//! Reads and discards what a client still sends.
//!
//! Closing a connection with unread data resets it: the client's write fails, and the end of the response may be lost.

use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use axum::body::{Body, HttpBody};
use bytes::Bytes;
use futures_util::{Stream, StreamExt};
use hyper::body::{Frame, SizeHint};

/// Clients that send for longer, or more, are cut off.
const MAX_TIME: Duration = Duration::from_secs(10);
const MAX_BYTES: usize = 1 << 30;

/// Reads until the client stops sending, within the limits above.
pub async fn drain<E>(mut input: impl Stream<Item = Result<Bytes, E>> + Unpin) {
    let read = async {
        let mut left = MAX_BYTES;
        while let Some(Ok(chunk)) = input.next().await {
            left = left.saturating_sub(chunk.len());
            if left == 0 {
                return;
            }
        }
    };
    if tokio::time::timeout(MAX_TIME, read).await.is_err() {
        tracing::debug!("closing a connection although the client is still sending");
    }
}

/// Makes sure that a request body is read to its end: when the handler drops it, the rest is drained while the response is sent.
pub fn drain_on_drop(body: Body) -> Body {
    if body.is_end_stream() {
        return body;
    }
    Body::new(DrainOnDrop(body))
}

struct DrainOnDrop(Body);

impl HttpBody for DrainOnDrop {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        Pin::new(&mut self.0).poll_frame(context)
    }

    fn is_end_stream(&self) -> bool {
        self.0.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.0.size_hint()
    }
}

impl Drop for DrainOnDrop {
    fn drop(&mut self) {
        if self.0.is_end_stream() {
            return;
        }
        let rest = std::mem::take(&mut self.0).into_data_stream();
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            runtime.spawn(boxed::future(drain(rest)));
        }
    }
}
