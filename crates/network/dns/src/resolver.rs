//! The resolver of one sandbox: a task that owns the sockets.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::os::fd::{AsFd as _, BorrowedFd};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use admission::{Limit, Source, Strangers};
use arc_swap::ArcSwap;
use rand::SeedableRng;
use rand::rngs::StdRng;
use tokio::net::{TcpListener, UdpSocket};
use tokio::sync::{mpsc, oneshot};
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{Instant, MissedTickBehavior};

use crate::answer::{Decision, Transport, admit, answer_or_parse};
use crate::batch;
use crate::forward::Forwarder;
use crate::scratch::{Scratch, with_scratch};
use crate::tcp;
use crate::upstream::{Dial, Upstream};
use crate::upstream_socket::{Received, UpstreamSocket};
use crate::view::View;
use crate::wire::{Query, Resolution, new_query, qtype};

/// The TCP connections of all resolvers. Each sandbox is one source, whichever addresses it uses.
static CONNECTIONS: LazyLock<Strangers> = LazyLock::new(|| {
    Strangers::new(Limit {
        name: "DNS resolver",
        per_source: 64,
        total: 1024,
    })
});
static RESOLVERS: AtomicU64 = AtomicU64::new(0);
/// Large enough for bursts of queries. The kernel may grant less.
const RECEIVE_BUFFER: usize = 1 << 20;
/// Clients have repeated their queries by then.
const FINISH_TIMEOUT: Duration = Duration::from_secs(5);
const RENEWAL_INTERVAL: Duration = Duration::from_secs(10);
/// All resolvers renew at the same moments, so that an idle process wakes up rarely.
static FIRST_RENEWAL: LazyLock<Instant> = LazyLock::new(Instant::now);

/// The resolver of one sandbox. Dropping it closes its sockets.
pub struct Resolver {
    udp: Arc<UdpSocket>,
    tcp: Arc<TcpListener>,
    task: JoinHandle<()>,
    /// Without it, the task reads no more queries.
    serving: Option<oneshot::Sender<()>>,
}

impl Drop for Resolver {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Resolver {
    /// Serves on sockets that were opened inside the sandbox. Must be called within a Tokio runtime. `view` may be replaced
    /// at any time.
    pub fn serve(
        udp: std::net::UdpSocket,
        tcp: std::net::TcpListener,
        view: Arc<ArcSwap<View>>,
        dial: Arc<dyn Dial>,
    ) -> io::Result<Self> {
        udp.set_nonblocking(true)?;
        tcp.set_nonblocking(true)?;
        if let Err(error) = socket2::SockRef::from(&udp).set_recv_buffer_size(RECEIVE_BUFFER) {
            tracing::debug!(%error, "failed to enlarge the receive buffer of a DNS resolver");
        }
        let (received, replies) = mpsc::channel(256);
        let number = RESOLVERS.fetch_add(1, Ordering::Relaxed);
        let server = Server {
            source: Source::Name(format!("sandbox {number}").into()),
            udp: UdpSocket::from_std(udp)?.into(),
            tcp: TcpListener::from_std(tcp)?.into(),
            view,
            dial,
            rng: rand::make_rng(),
            forwarder: Forwarder::new(rand::make_rng()),
            upstream_sockets: BTreeMap::new(),
            received,
            replies,
            connections: JoinSet::new(),
            socket_tasks: JoinSet::new(),
        };
        let (serving, finished) = oneshot::channel();
        Ok(Self {
            udp: server.udp.clone(),
            tcp: server.tcp.clone(),
            task: tokio::spawn(server.run(finished)),
            serving: Some(serving),
        })
    }

    pub fn sockets(&self) -> [BorrowedFd<'_>; 2] {
        [self.udp.as_fd(), self.tcp.as_fd()]
    }

    /// Leaves new queries to another process that has the same sockets. Returns when the open ones are answered.
    pub async fn finish(mut self) {
        self.serving = None;
        let _ = tokio::time::timeout(FINISH_TIMEOUT, &mut self.task).await;
    }
}

struct Server {
    source: Source,
    udp: Arc<UdpSocket>,
    tcp: Arc<TcpListener>,
    view: Arc<ArcSwap<View>>,
    dial: Arc<dyn Dial>,
    rng: StdRng,
    /// The gate's own queries have no client.
    forwarder: Forwarder<Option<SocketAddr>>,
    upstream_sockets: BTreeMap<Upstream, UpstreamSocket>,
    received: mpsc::Sender<Received>,
    replies: mpsc::Receiver<Received>,
    connections: JoinSet<()>,
    socket_tasks: JoinSet<()>,
}

impl Server {
    async fn run(mut self, mut finished: oneshot::Receiver<()>) {
        let mut serving = true;
        let mut renewals = tokio::time::interval_at(*FIRST_RENEWAL, RENEWAL_INTERVAL);
        renewals.set_missed_tick_behavior(MissedTickBehavior::Skip);
        loop {
            let timeout = self.forwarder.poll_timeout();
            if !serving && timeout.is_none() && self.connections.is_empty() {
                return;
            }
            tokio::select! {
                _ = &mut finished, if serving => serving = false,
                ready = self.udp.readable(), if serving => {
                    if let Err(error) = ready.and_then(|()| self.answer_queries()) {
                        return tracing::error!(%error, "DNS resolver stopped: its socket failed");
                    }
                }
                Some((upstream, received)) = self.replies.recv() => match received {
                    Ok(reply) => self.forwarder.handle_reply(now(), upstream, &reply),
                    Err(_) => self.forwarder.handle_unreachable(now(), upstream),
                },
                () = sleep_until(timeout), if timeout.is_some() => self.forwarder.handle_timeout(now()),
                (stream, _) = admission::accept(|| self.tcp.accept()), if serving => self.serve_tcp(stream),
                _ = renewals.tick(), if serving => self.renew(),
                Some(_) = self.connections.join_next() => {}
                Some(_) = self.socket_tasks.join_next() => self.upstream_sockets.retain(|_, socket| !socket.is_stale()),
            }
            self.send_queued();
        }
    }

    fn answer_queries(&mut self) -> io::Result<()> {
        let (view, now) = (self.view.load_full(), now());
        let Self {
            udp,
            rng,
            forwarder,
            ..
        } = self;
        with_scratch(|scratch| {
            let Scratch {
                datagram,
                response,
                question,
                replies,
            } = scratch;
            let received = batch::receive(udp, datagram, |bytes, client| {
                let query = match answer_or_parse(bytes, &view, Transport::Udp, rng, response) {
                    Decision::Answered => return replies.push(client, response),
                    Decision::Forward(query) => query,
                    Decision::Ignore => return,
                };
                let shared = query.write_forwarded(question) && view.may_cache();
                let limit = query.udp_limit();
                if shared && view.cache.answer(now, question, &query, limit, response) {
                    admit(&view, response);
                    replies.push(client, response);
                } else if let Ok(client) = client.try_into() {
                    let question = (&question[..], shared);
                    forwarder.handle_query(now, Some(client), &query, question, &view);
                }
            });
            replies.send(udp, &view.sandbox);
            received
        })
    }

    fn renew(&mut self) {
        let view = self.view.load_full();
        let mut question = Vec::new();
        for (name, v6) in view.gate.iter().flat_map(|gate| gate.take_expiring()) {
            if let Some(bytes) = new_query(&name, if v6 { qtype::AAAA } else { qtype::A })
                && let Ok(query) = Query::parse(&bytes)
            {
                let shared = query.write_forwarded(&mut question);
                self.forwarder
                    .handle_query(now(), None, &query, (&question, shared), &view);
            }
        }
    }

    fn serve_tcp(&mut self, stream: tokio::net::TcpStream) {
        let (view, dial) = (self.view.clone(), self.dial.clone());
        let rng = StdRng::from_rng(&mut self.rng);
        let served = tcp::serve(stream, view, dial, rng);
        // A connection may stay as long as it is used: `tcp` closes an idle one.
        let served = CONNECTIONS.run(self.source.clone(), Duration::MAX, served);
        self.connections.spawn(async move {
            if let Err(error) = served.await.flatten() {
                tracing::debug!(%error, "TCP connection of a DNS client failed");
            }
        });
    }

    fn send_queued(&mut self) {
        while let Some(transmit) = self.forwarder.poll_transmit() {
            self.upstream_socket(transmit.upstream).send(transmit.bytes);
        }
        with_scratch(|scratch| {
            let view = self.view.load();
            while let Some(mut reply) = self.forwarder.poll_event() {
                if let Some(client) = reply.client {
                    admit(&view, &mut reply.bytes);
                    scratch.replies.push(client.into(), &reply.bytes);
                } else if let Some(gate) = &view.gate
                    && let Some(resolution) = Resolution::of(&reply.bytes)
                {
                    gate.renew(&resolution);
                }
            }
            scratch.replies.send(&self.udp, &view.sandbox);
        });
    }

    fn upstream_socket(&mut self, upstream: Upstream) -> &UpstreamSocket {
        if self
            .upstream_sockets
            .get(&upstream)
            .is_none_or(UpstreamSocket::is_stale)
        {
            let timeout = self.view.load().timeout();
            let (socket, task) =
                UpstreamSocket::new(upstream, timeout, self.dial.clone(), self.received.clone());
            self.socket_tasks.spawn(task);
            self.upstream_sockets.insert(upstream, socket);
        }
        &self.upstream_sockets[&upstream]
    }
}

fn now() -> std::time::Instant {
    Instant::now().into_std()
}

async fn sleep_until(at: Option<std::time::Instant>) {
    if let Some(at) = at {
        tokio::time::sleep_until(at.into()).await;
    }
}
