//! The process: receives configurations from the daemon and runs the tunnel.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result};
use arc_swap::ArcSwap;
use rustix::process::Pid;
use sidecar::Control;
use tokio::sync::mpsc::{self, UnboundedSender};
use tokio::time::Instant;
use tracing::{info, warn};

use crate::config::{self, Config, Status};
use crate::esp_udp::HANDOVER;
use crate::framing::Framing;
use crate::handover::inherit;
use crate::pump::Pump;
use crate::tun::Tun;
use crate::udp::Udp;

const POLL_EVERY: Duration = Duration::from_secs(1);
/// In a handover, packets wait until the paths to their receivers are found again.
const POLL_IN_HANDOVER: Duration = Duration::from_millis(20);
/// The daemon repeats the configuration when the former process has stopped. If the daemon has
/// ended before that, this process starts after so long.
const PREDECESSOR_TIMEOUT: Duration = Duration::from_secs(5);
/// How long the process waits for another configuration when it has nothing to do.
const IDLE_TIMEOUT: Duration = Duration::from_secs(2);
/// There is a queue and a thread for each core, up to this many.
const MAX_QUEUES: usize = 8;

/// Runs until the daemon has no tunnel for it any more.
pub fn serve() -> Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread();
    let runtime = { runtime }.enable_all().build()?;
    runtime.block_on(async {
        let mut control = Control::from_stdin()?;
        rustix::thread::set_name(c"pontoon-tunnel")?;
        let mut tunnel: Option<Tunnel> = None;
        let mut predecessor = sidecar::predecessor();
        let mut next_poll = Instant::now();
        let (failed, mut failures) = mpsc::unbounded_channel();
        loop {
            let wake_at = match tunnel {
                Some(_) => next_poll,
                None => Instant::now() + IDLE_TIMEOUT,
            };
            tokio::select! {
                config = control.next::<Option<Config>>() => {
                    let result = configure(&mut tunnel, config?, predecessor.take(), &failed);
                    next_poll = Instant::now();
                    if tunnel.as_ref().is_some_and(|tunnel| tunnel.pumps.is_empty()) {
                        next_poll += PREDECESSOR_TIMEOUT;
                    }
                    control.answer(result.map_err(|error| format!("{error:#}"))).await;
                }
                // The daemon starts another process.
                Some(error) = failures.recv() => {
                    return Err(error).context("the tunnel has stopped moving packets");
                }
                () = tokio::time::sleep_until(wake_at) => {
                    let Some(tunnel) = &mut tunnel else {
                        info!("no tunnel needs this process any more: stopping");
                        return Ok(());
                    };
                    tunnel.start_pumps(&failed)?;
                    next_poll = Instant::now() + tunnel.poll();
                }
            }
        }
    })
}

struct Tunnel {
    config: Config,
    framing: Arc<ArcSwap<Framing>>,
    /// The kernel spreads packets over them: those that leave by connection, those that arrive by sending host.
    pumps: Vec<Pump>,
    /// The queues and sockets of pumps that have not been started.
    ends: Vec<(Tun, Udp)>,
    /// This process replaces another one.
    is_successor: bool,
    /// When the pumps were started.
    started: Instant,
}

fn configure(
    tunnel: &mut Option<Tunnel>,
    config: Option<Config>,
    predecessor: Option<Pid>,
    failed: &UnboundedSender<io::Error>,
) -> Result<Status> {
    let Some(config) = config else {
        *tunnel = None;
        return Ok(Status::default());
    };
    let former = tunnel.as_ref().map(|tunnel| tunnel.framing.load_full());
    let former = former.as_deref();
    match tunnel {
        Some(running) if running.has_same_ends(&config) => {
            if running.config != config {
                let framing = Framing::new(&config, former)?;
                running.framing.store(Arc::new(framing));
                running.config = config;
            }
            running.start_pumps(failed)?;
        }
        _ => {
            let mut next = Tunnel::open(config, former, predecessor)?;
            // Peers would take the packets of the former process for replays once they have one
            // of this process, whose numbers are far ahead.
            if !next.is_successor {
                next.start_pumps(failed)?;
            }
            *tunnel = Some(next);
        }
    }
    let status = tunnel.as_ref().map(|tunnel| tunnel.framing.load().status());
    Ok(status.unwrap_or_default())
}

impl Tunnel {
    fn open(config: Config, former: Option<&Framing>, predecessor: Option<Pid>) -> Result<Self> {
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        let (bind, queues): (fn(_) -> _, _) = match config.framing {
            // Each raw socket would get a copy of every packet.
            config::Framing::DockerEsp(_) => (Udp::bind_esp, 1),
            _ => (Udp::bind, cores.min(MAX_QUEUES)),
        };
        let framing = Arc::new(ArcSwap::from_pointee(Framing::new(&config, former)?));
        let predecessor =
            predecessor.filter(|_| matches!(config.framing, config::Framing::Mesh(_)));
        let inherited = match predecessor.map(|process| inherit(process, &config)) {
            Some(Ok(ends)) => ends,
            Some(Err(error)) => {
                warn!(%error, "cannot take over from the former tunnel process: some packets may be lost");
                Vec::new()
            }
            None => Vec::new(),
        };
        let queues = if inherited.is_empty() {
            queues
        } else {
            inherited.len()
        };
        let mut inherited = inherited.into_iter();
        let ends = (0..queues).map(|_| {
            let (queue, socket) = inherited.next().unzip();
            let open = || Tun::open(&config.device, config.vxlan_port.is_some(), queue);
            let tun = match &config.netns {
                Some(netns) => netstate::run_in_netns(netns, open)?,
                None => open(),
            };
            let tun = tun.with_context(|| format!("cannot open TUN device {}", config.device))?;
            let udp = socket.map_or_else(|| bind(config.listen), Udp::inherit);
            let udp =
                udp.with_context(|| format!("cannot receive packets at {}", config.listen))?;
            Ok((tun, udp))
        });
        Ok(Self {
            ends: ends.collect::<Result<_>>()?,
            pumps: Vec::new(),
            is_successor: predecessor.is_some(),
            started: Instant::now(),
            framing,
            config,
        })
    }

    /// Does nothing if they run already.
    fn start_pumps(&mut self, failed: &UnboundedSender<io::Error>) -> Result<()> {
        if self.ends.is_empty() {
            return Ok(());
        }
        self.started = Instant::now();
        if let (true, Framing::EspUdp(esp)) = (self.is_successor, &**self.framing.load()) {
            esp.begin_handover(self.started.into_std());
        }
        for (tun, udp) in self.ends.drain(..) {
            let (port, framing) = (self.config.vxlan_port, self.framing.clone());
            self.pumps
                .push(Pump::start(tun, udp, port, framing, failed.clone())?);
        }
        Ok(())
    }

    /// Returns how soon to call it again.
    fn poll(&self) -> Duration {
        if let Some(pump) = self.pumps.first() {
            self.framing.load().poll(pump.socket());
        }
        if self.is_successor && self.started.elapsed() < HANDOVER {
            POLL_IN_HANDOVER
        } else {
            POLL_EVERY
        }
    }

    /// Whether device and socket can stay as they are.
    fn has_same_ends(&self, config: &Config) -> bool {
        let framing = self.config.framing.clone();
        self.config
            == Config {
                framing,
                ..config.clone()
            }
    }
}
