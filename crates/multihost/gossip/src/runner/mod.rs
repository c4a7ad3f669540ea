//! Runs an [`Agent`] with real sockets and the real clock.
//!
//! It has a thread and a Tokio runtime of its own, so that other work cannot delay answers to probes, and so that it stays
//! in the network namespace in which it was started.

mod shared;
mod streams;

use std::{
    io,
    net::{SocketAddr, TcpListener as StdTcpListener, UdpSocket as StdUdpSocket},
    sync::Arc,
    time::{Duration, Instant},
};

use rand::{SeedableRng, rngs::StdRng};
use socket2::{Domain, Protocol, Socket, Type};
use tokio::{
    net::{TcpListener, UdpSocket},
    sync::{
        mpsc::{self, error::TrySendError},
        oneshot, watch,
    },
    time::{Instant as TokioInstant, sleep_until, timeout},
};

use crate::{
    agent::{self, Agent, Transmit},
    model::{Config, Error, Event},
};
use shared::Shared;
use streams::Streams;

const EVENT_CHANNEL: usize = 1024;
/// How long [`Handle::leave`] waits until the other nodes have been told.
const LEAVE_TIMEOUT: Duration = Duration::from_millis(1500);
const LISTEN_BACKLOG: i32 = 256;
const RECEIVE_BUFFER: usize = 4 << 20;
const MAX_DATAGRAM: usize = 65536;

#[derive(Clone)]
pub struct Handle {
    shared: Arc<Shared>,
    /// The thread ends when this becomes `true` or all handles are dropped.
    stop: Arc<watch::Sender<bool>>,
}

impl Handle {
    pub fn with<T>(&self, f: impl FnOnce(&mut Agent, Instant) -> T) -> T {
        self.shared.with(f)
    }

    pub async fn leave(self) {
        self.with(|agent, _| agent.leave());
        let announced = async {
            while !self.shared.lock().has_left() {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        if timeout(LEAVE_TIMEOUT, announced).await.is_err() {
            tracing::debug!(
                "left the gossip cluster before all nodes were told: they will detect a failure"
            );
        }
        self.stop().await;
    }

    pub async fn stop(self) {
        // The thread drops its receiver after closing the sockets.
        self.stop.send_replace(true);
        self.stop.closed().await;
    }
}

pub async fn start(config: Config) -> Result<(Handle, mpsc::Receiver<Event>), Error> {
    let sockets = Sockets::bind(config.bind).map_err(|error| {
        Error(format!(
            "cannot listen for gossip on {}: {error}",
            config.bind
        ))
    })?;
    let agent = Agent::new(
        Instant::now(),
        agent::Config {
            node_name: config.node_name,
            advertise: config.advertise,
            keys: config.keys,
            classic: false,
            rng: StdRng::try_from_rng(&mut rand::rngs::SysRng)
                .map_err(|error| Error(format!("cannot get random numbers for gossip: {error}")))?,
        },
    )
    .map_err(|error| Error(format!("gossip keys: {error}")))?;
    let shared = Arc::new(Shared::new(agent));
    let (events, receiver) = mpsc::channel(EVENT_CHANNEL);
    let (stop, stopped) = watch::channel(false);
    let runner = Runner {
        shared: shared.clone(),
        events,
        stopped,
    };
    // The thread owns the runtime from the start, because an async caller must not drop one.
    let (report, started) = oneshot::channel();
    let serve = move || {
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        match runtime.enable_all().build() {
            Err(error) => drop(report.send(Err(error))),
            Ok(runtime) => {
                let _ = report.send(Ok(()));
                if let Err(error) = runtime.block_on(runner.run(sockets)) {
                    tracing::error!(%error, "gossip stopped");
                }
            }
        }
    };
    let failed = |error: io::Error| Error(format!("cannot start gossip: {error}"));
    let thread = std::thread::Builder::new().name("gossip".into());
    thread.spawn(serve).map_err(failed)?;
    let started = started.await.map_err(io::Error::other);
    started.flatten().map_err(failed)?;
    Ok((
        Handle {
            shared,
            stop: Arc::new(stop),
        },
        receiver,
    ))
}

struct Sockets {
    udp: StdUdpSocket,
    tcp: StdTcpListener,
}

impl Sockets {
    fn bind(addr: SocketAddr) -> io::Result<Self> {
        let udp = Socket::new(Domain::for_address(addr), Type::DGRAM, Some(Protocol::UDP))?;
        // All peers confirm a push at once. Without privileges the system may allow less.
        if rustix::net::sockopt::set_socket_recv_buffer_size_force(&udp, RECEIVE_BUFFER).is_err() {
            let _ = udp.set_recv_buffer_size(RECEIVE_BUFFER);
        }
        udp.set_nonblocking(true)?;
        udp.bind(&addr.into())?;
        let tcp = Socket::new(Domain::for_address(addr), Type::STREAM, Some(Protocol::TCP))?;
        // Lets a restarted daemon listen although connections of the previous one are still in TIME_WAIT.
        tcp.set_reuse_address(true)?;
        tcp.set_nonblocking(true)?;
        tcp.bind(&addr.into())?;
        tcp.listen(LISTEN_BACKLOG)?;
        Ok(Self {
            udp: udp.into(),
            tcp: tcp.into(),
        })
    }
}

struct Runner {
    shared: Arc<Shared>,
    events: mpsc::Sender<Event>,
    stopped: watch::Receiver<bool>,
}

impl Runner {
    async fn run(mut self, sockets: Sockets) -> io::Result<()> {
        let udp = UdpSocket::from_std(sockets.udp)?;
        let tcp = TcpListener::from_std(sockets.tcp)?;
        let streams = Streams::new(self.shared.clone());
        let mut stopped = self.stopped.clone();
        let mut buffer = vec![0; MAX_DATAGRAM];
        loop {
            let deadline = self.flush(&udp, &streams).await;
            let has_events = self.pass_events();
            tokio::select! {
                received = udp.recv_from(&mut buffer) => match received {
                    Ok((len, from)) => self.shared.lock().handle_datagram(Instant::now(), from, &buffer[..len]),
                    // An ICMP error for a datagram that we sent. The failure detector notices the peer's absence itself.
                    Err(error) => tracing::trace!(%error, "error on the gossip socket"),
                },
                (stream, from) = admission::accept(|| tcp.accept()) => streams.serve(stream, from),
                () = sleep_until(TokioInstant::from_std(deadline)) => {
                    self.shared.lock().handle_timeout(Instant::now());
                }
                () = self.shared.wake.notified() => {}
                _ = self.events.reserve_many(EVENT_CHANNEL / 4), if has_events => {}
                _ = stopped.wait_for(|stop| *stop) => return Ok(()),
            }
        }
    }

    /// Passes events to the user. Returns whether the channel is full: the others stay with the agent, which then pulls no more.
    fn pass_events(&self) -> bool {
        let mut agent = self.shared.lock();
        let mut passed = false;
        let is_full = loop {
            let room = self.events.try_reserve();
            if matches!(room, Err(TrySendError::Full(()))) {
                break true;
            }
            let Some(event) = agent.poll_event() else {
                break false;
            };
            // Without room, the user has dropped the channel.
            room.into_iter()
                .zip([event])
                .for_each(|(room, event)| room.send(event));
            passed = true;
        };
        if passed {
            self.shared.wake.notify_one();
        }
        is_full
    }

    /// Sends what the agent has queued, and returns when to call it next.
    async fn flush(&mut self, udp: &UdpSocket, streams: &Streams) -> Instant {
        loop {
            let transmit = self.shared.lock().poll_transmit();
            match transmit {
                Some(Transmit::Datagram { to, bytes }) => {
                    if let Err(error) = udp.send_to(&bytes, to).await {
                        tracing::trace!(%to, %error, "failed to send a gossip datagram");
                    }
                }
                Some(Transmit::Connect {
                    stream,
                    to,
                    timeout,
                }) => streams.open(stream, to, timeout),
                None => break self.shared.lock().poll_timeout(),
            }
        }
    }
}
