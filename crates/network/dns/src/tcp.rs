//! DNS over TCP, from clients and to upstreams. Each message is preceded by its length.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use rand::rngs::StdRng;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

use crate::answer::{Decision, Transport, admit, answer_or_parse};
use crate::attempts::Attempts;
use crate::stats;
use crate::upstream::{Dial, Upstream};
use crate::view::View;
use crate::wire::{self, Query};

/// How long a client may keep a connection open without sending a query or reading the response.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);

/// Answers one query after the other until the client closes the connection.
pub(crate) async fn serve(
    mut stream: TcpStream,
    view: Arc<ArcSwap<View>>,
    dial: Arc<dyn Dial>,
    mut rng: StdRng,
) -> io::Result<()> {
    let mut out = Vec::new();
    while let Some(query) = timeout(IDLE_TIMEOUT, read_message(&mut stream)).await?? {
        let view = view.load_full();
        match answer_or_parse(&query, &view, Transport::Tcp, &mut rng, &mut out) {
            Decision::Answered => {}
            Decision::Forward(query) => {
                forward(&query, &view, &dial, &mut out).await;
                admit(&view, &mut out);
            }
            Decision::Ignore => return Ok(()),
        }
        stats::count([&out[..]].into_iter());
        timeout(IDLE_TIMEOUT, write_message(&mut stream, &out)).await??;
    }
    Ok(())
}

/// Answers from the cache, with the reply of the first upstream that works, or with SERVFAIL.
async fn forward(query: &Query<'_>, view: &View, dial: &Arc<dyn Dial>, out: &mut Vec<u8>) {
    let limit = Transport::Tcp.limit(query);
    let mut question = Vec::new();
    let shared = query.write_forwarded(&mut question) && view.may_cache();
    if shared && view.cache.answer(now(), &question, query, limit, out) {
        return;
    }
    let forwarded = [&query.bytes[..2], &question].concat();
    match ask_upstreams(&forwarded, view, dial).await {
        Some((index, reply)) => {
            if shared && index == 0 {
                view.cache.insert(now(), &question, &reply);
            }
            wire::write_reply(&reply, query, limit, out);
        }
        None => *out = wire::servfail(query.bytes),
    }
}

/// Returns the reply with the index of its upstream.
async fn ask_upstreams(
    query: &[u8],
    view: &View,
    dial: &Arc<dyn Dial>,
) -> Option<(usize, Vec<u8>)> {
    let upstreams = view.usable_upstreams();
    let mut attempts = Attempts::new(now(), upstreams.len(), view.timeout());
    let mut requests = JoinSet::new();
    loop {
        if let Some(index) = attempts.poll_transmit(now()) {
            let dial = dial.clone();
            let query = query.to_vec();
            let upstream = upstreams[index];
            requests.spawn(async move { (index, ask(&query, upstream, dial).await) });
        }
        let current = attempts.current()?;
        tokio::select! {
            () = tokio::time::sleep_until(attempts.poll_timeout().into()) => {}
            Some(Ok((index, result))) = requests.join_next() => match result {
                _ if index != current => {}
                Ok(reply) if wire::is_reply_to(query, &reply) && !wire::is_failure(&reply) => return Some((index, reply)),
                _ => attempts.handle_failure(now()),
            }
        }
    }
}

fn now() -> std::time::Instant {
    Instant::now().into_std()
}

async fn ask(query: &[u8], upstream: Upstream, dial: Arc<dyn Dial>) -> io::Result<Vec<u8>> {
    let opened = tokio::task::spawn_blocking(move || dial.tcp(upstream)).await??;
    opened.set_nonblocking(true)?;
    let mut stream = TcpStream::from_std(opened)?;
    stream.writable().await?;
    if let Some(error) = stream.take_error()? {
        return Err(error);
    }
    write_message(&mut stream, query).await?;
    let reply = read_message(&mut stream).await?;
    reply.ok_or_else(|| io::ErrorKind::UnexpectedEof.into())
}

/// Returns `None` at the end of the stream.
async fn read_message(stream: &mut TcpStream) -> io::Result<Option<Vec<u8>>> {
    let length = match stream.read_u16().await {
        Ok(length) => length,
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(None),
        Err(error) => return Err(error),
    };
    let mut message = vec![0; usize::from(length)];
    stream.read_exact(&mut message).await?;
    Ok(Some(message))
}

async fn write_message(stream: &mut TcpStream, message: &[u8]) -> io::Result<()> {
    let length = u16::try_from(message.len()).map_err(io::Error::other)?;
    let mut framed = Vec::with_capacity(message.len() + 2);
    framed.extend_from_slice(&length.to_be_bytes());
    framed.extend_from_slice(message);
    stream.write_all(&framed).await
}
