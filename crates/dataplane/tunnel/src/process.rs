//! The process: receives configurations from the daemon and runs the tunnel.

use std::io;
use std::os::fd::{AsFd as _, BorrowedFd, OwnedFd};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result};
use arc_swap::ArcSwap;
use sidecar::{Control, Event};
use socket2::Type;
use tokio::sync::mpsc::{self, UnboundedSender};
use tokio::time::Instant;
use tracing::{debug, info, warn};

use crate::config::{self, Config, Status};
use crate::esp_udp::{HANDOVER, TICK};
use crate::framing::Framing;
use crate::handover::Inherited;
use crate::pump::Pump;
use crate::sockets::{Sockets, Sources};
use crate::swarm_host::{self, SwarmHost};
use crate::sys;
use crate::tun::Tun;
use crate::udp::Udp;
use crate::wire::{Io, Outgoing};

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
        let mut predecessor = sidecar::inherited();
        let mut next_poll = Instant::now();
        let (failed, mut failures) = mpsc::unbounded_channel();
        loop {
            let wake_at = match tunnel {
                Some(_) => next_poll,
                None => Instant::now() + IDLE_TIMEOUT,
            };
            tokio::select! {
                event = control.next_event::<Option<Config>>() => match (event?, &tunnel) {
                    (Event::Configuration(config), _) => {
                        let result = configure(&mut tunnel, config, predecessor.take(), &failed);
                        next_poll = Instant::now();
                        if tunnel.as_ref().is_some_and(|tunnel| tunnel.pumps.is_empty()) {
                            next_poll += PREDECESSOR_TIMEOUT;
                        }
                        control.answer(result.map_err(|error| format!("{error:#}"))).await;
                    }
                    (Event::Successor(next), Some(tunnel)) => next.share(&tunnel.descriptors()),
                    (Event::Connection(connection), Some(tunnel)) => tunnel.adopt(connection),
                    _ => {}
                },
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
    swarm_host: Option<SwarmHost>,
    /// For the packets that timers cause.
    out: Outgoing,
}

fn configure(
    tunnel: &mut Option<Tunnel>,
    config: Option<Config>,
    predecessor: Option<Vec<OwnedFd>>,
    failed: &UnboundedSender<io::Error>,
) -> Result<Status> {
    let Some(mut config) = config else {
        if let Some(tunnel) = tunnel.take() {
            tunnel.stop();
        }
        return Ok(Status::default());
    };
    if config.swarm().is_some() {
        config.listen = swarm_host::supported(config.listen);
    }
    // A node that has been removed is shut out even if a new port is taken.
    if let Some(running) = tunnel
        && running.swarm_host.is_some()
        && config.swarm().is_some()
    {
        running.set_framing(&config.framing)?;
    }
    let has_predecessor = predecessor.is_some();
    let former_tcp_port = tunnel
        .as_ref()
        .and_then(|running| running.swarm_host.as_ref()?.tcp_port());
    match tunnel {
        Some(running) if running.has_same_ends(&config) => {
            running.set_framing(&config.framing)?;
            running.start_pumps(failed)?;
        }
        _ => {
            let mut next = Tunnel::open(config, tunnel.as_ref(), predecessor)?;
            // Peers would take the packets of the former process for replays once they have one
            // of this process, whose numbers are far ahead.
            if !next.is_successor {
                next.start_pumps(failed)?;
            }
            *tunnel = Some(next);
        }
    }
    let running = tunnel.as_mut().context("no tunnel")?;
    let mut status = running.framing.load().status();
    if let (Some(host), config::Framing::Swarm(swarm)) =
        (&mut running.swarm_host, &running.config.framing)
    {
        let is_ours = has_predecessor || former_tcp_port == Some(swarm.tcp_port);
        let listening = host.listen(running.config.listen, swarm, is_ours);
        status.tcp_error = listening.err().map(|error| format!("{error:#}"));
    }
    Ok(status)
}

impl Tunnel {
    fn open(
        config: Config,
        running: Option<&Self>,
        predecessor: Option<Vec<OwnedFd>>,
    ) -> Result<Self> {
        let mut inherited = Inherited::default();
        let mut swarm_host = None;
        let is_successor = predecessor.is_some() && config.swarm().is_some();
        if config.swarm().is_some() {
            let port = config.listen.port();
            if let Some(descriptors) = predecessor {
                inherited = Inherited::pick(descriptors, &config);
            } else if running.is_none_or(|running| running.config.listen.port() != port) {
                // This fails if another program has the port, even one that would share it.
                let bound = sys::bind(config.listen, Type::DGRAM, false);
                bound.with_context(|| format!("cannot listen on UDP port {port}"))?;
            }
            swarm_host = Some(SwarmHost::new(inherited.state)?);
        }
        let inherited = inherited.ends;
        if is_successor && inherited.is_empty() {
            warn!(
                "the previous tunnel process has another device or port: some packets may be lost"
            );
        }
        let former = running.map(|running| running.framing.load_full());
        let former = former.as_deref();
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        let (bind, queues): (fn(_) -> _, _) = match config.framing {
            // Each raw socket would get a copy of every packet.
            config::Framing::DockerEsp(_) => (Udp::bind_esp, 1),
            _ => (Udp::bind, cores.min(MAX_QUEUES)),
        };
        let framing = Arc::new(ArcSwap::from_pointee(Framing::new(&config, former)?));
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
            is_successor,
            started: Instant::now(),
            swarm_host,
            out: Outgoing::new(),
            framing,
            config,
        })
    }

    fn descriptors(&self) -> Vec<BorrowedFd<'_>> {
        let state = self.swarm_host.as_ref().map(|host| host.state.as_fd());
        self.pumps
            .iter()
            .flat_map(Pump::descriptors)
            .chain(state)
            .collect()
    }

    fn adopt(&self, connection: OwnedFd) {
        if let Some(host) = &self.swarm_host
            && let Err(error) = host.tcp.adopt(connection.into())
        {
            debug!(%error, "failed to take a TCP connection from the daemon");
        }
    }

    fn set_framing(&mut self, framing: &config::Framing) -> Result<()> {
        if self.config.framing != *framing {
            let mut config = self.config.clone();
            config.framing = framing.clone();
            let framing = Framing::new(&config, Some(&self.framing.load()))?;
            self.framing.store(Arc::new(framing));
            // Connections to a former port would hide that the new one cannot be reached.
            let tcp_port = |config: &Config| config.swarm().map(|swarm| swarm.tcp_port);
            if let Some(host) = &self.swarm_host
                && tcp_port(&self.config) != tcp_port(&config)
            {
                host.tcp.close_all();
            }
            self.config = config;
        }
        Ok(())
    }

    fn stop(mut self) {
        self.pumps.clear();
        if let (Some(host), Some(swarm)) = (&mut self.swarm_host, self.framing.load().swarm()) {
            host.save(swarm);
        }
    }

    /// Does nothing if they run already.
    fn start_pumps(&mut self, failed: &UnboundedSender<io::Error>) -> Result<()> {
        if self.ends.is_empty() {
            return Ok(());
        }
        self.started = Instant::now();
        if self.is_successor {
            self.framing.load().begin_handover(self.started.into_std());
        }
        if let (Some(host), Some(swarm)) = (&mut self.swarm_host, self.framing.load().swarm()) {
            host.update_addresses(swarm);
            host.restore(swarm);
        }
        let sources = Sources::default();
        for (tun, udp) in self.ends.drain(..) {
            if self.swarm_host.is_some() {
                udp.forbid_fragments()?;
                udp.report_destinations()?;
            }
            let (port, framing) = (self.config.vxlan_port, self.framing.clone());
            let tcp = self.swarm_host.as_ref().map(|host| host.tcp.clone());
            let sockets = Sockets {
                udp,
                tcp,
                sources: sources.clone(),
            };
            let reads_tcp = self.pumps.is_empty();
            let pump = Pump::start(tun, sockets, reads_tcp, port, framing, failed.clone())?;
            self.pumps.push(pump);
        }
        Ok(())
    }

    /// Returns how soon to call it again.
    fn poll(&mut self) -> Duration {
        let framing = self.framing.load();
        // A socket on one address has no use for the host's new ones.
        if self.config.listen.ip().is_unspecified()
            && let (Some(host), Some(swarm)) = (&mut self.swarm_host, framing.swarm())
        {
            host.update_addresses(swarm);
        }
        if let Some(pump) = self.pumps.first() {
            let now = Instant::now().into_std();
            framing.poll(&mut Io::new(now, &mut self.out, pump.sockets()));
        }
        if self.is_successor && self.started.elapsed() < HANDOVER {
            POLL_IN_HANDOVER
        } else if self.swarm_host.is_some() {
            TICK
        } else {
            POLL_EVERY
        }
    }

    /// Whether device and socket can stay as they are.
    fn has_same_ends(&self, config: &Config) -> bool {
        let Config {
            device,
            netns,
            listen,
            vxlan_port,
            framing: _,
        } = &self.config;
        *device == config.device
            && *netns == config.netns
            && *listen == config.listen
            && *vxlan_port == config.vxlan_port
            && self.swarm_host.is_some() == config.swarm().is_some()
    }
}

#[cfg(test)]
mod tests {
    use std::net::{SocketAddr, TcpListener, UdpSocket};

    use super::*;
    use crate::device::address;

    #[tokio::test]
    async fn a_node_is_removed_although_a_new_port_is_taken() {
        let dir = tempfile::tempdir().unwrap();
        let any_port = SocketAddr::from(([127, 0, 0, 1], 0));
        let tcp = TcpListener::bind(any_port).unwrap();
        let udp = UdpSocket::bind(any_port).unwrap();
        let config = |listen, accepts_tcp, peers| Config {
            device: String::new(),
            netns: None,
            listen,
            vxlan_port: None,
            framing: config::Framing::Swarm(config::Swarm {
                address: address(1),
                key: [1; 32].into(),
                counter: dir.path().join("counter"),
                tcp_port: tcp.local_addr().unwrap().port(),
                accepts_tcp,
                relay_rank: None,
                peers,
                probed: [].into(),
                excluded_interfaces: Vec::new(),
            }),
        };
        for listen in [any_port, udp.local_addr().unwrap()] {
            let peer = config::SwarmPeer {
                address: address(2),
                public_key: [2; 32],
                endpoints: [].into(),
                accepts_tcp: false,
                relay_rank: None,
            };
            let first = config(any_port, false, vec![peer]);
            let framing = Arc::new(ArcSwap::from_pointee(Framing::new(&first, None).unwrap()));
            let mut tunnel = Some(Tunnel {
                config: first,
                framing: framing.clone(),
                pumps: Vec::new(),
                ends: Vec::new(),
                is_successor: false,
                started: Instant::now(),
                swarm_host: Some(SwarmHost::new(None).unwrap()),
                out: Outgoing::new(),
            });
            let (failed, _) = mpsc::unbounded_channel();
            // The error stays for as long as the port is taken.
            for _ in 0..2 {
                let next = config(listen, true, Vec::new());
                match configure(&mut tunnel, Some(next), None, &failed) {
                    Ok(status) => assert!(
                        status
                            .tcp_error
                            .unwrap()
                            .starts_with("cannot listen on TCP")
                    ),
                    Err(error) => assert!(error.to_string().starts_with("cannot listen on UDP")),
                }
                assert_eq!(framing.load().status().peers, []);
            }
        }
    }
}
