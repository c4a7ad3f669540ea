//! The process: receives configurations from the daemon and runs the tunnel.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result};
use arc_swap::ArcSwap;
use sidecar::Control;
use tokio::sync::mpsc::{self, UnboundedSender};
use tokio::time::Instant;
use tracing::info;

use crate::config::{self, Config, Status};
use crate::framing::Framing;
use crate::pump::Pump;
use crate::tun::Tun;
use crate::udp::Udp;

const POLL_EVERY: Duration = Duration::from_secs(1);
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
        let mut next_poll = Instant::now();
        let (failed, mut failures) = mpsc::unbounded_channel();
        loop {
            let wake_at = match tunnel {
                Some(_) => next_poll,
                None => Instant::now() + IDLE_TIMEOUT,
            };
            tokio::select! {
                config = control.next::<Option<Config>>() => {
                    let result = configure(&mut tunnel, config?, &failed);
                    next_poll = Instant::now();
                    control.answer(result.map_err(|error| format!("{error:#}"))).await;
                }
                // The daemon starts another process.
                Some(error) = failures.recv() => {
                    return Err(error).context("the tunnel has stopped moving packets");
                }
                () = tokio::time::sleep_until(wake_at) => {
                    let Some(tunnel) = &tunnel else {
                        info!("no tunnel needs this process any more: stopping");
                        return Ok(());
                    };
                    tunnel.framing.load().poll(tunnel.pumps[0].socket());
                    next_poll = Instant::now() + POLL_EVERY;
                }
            }
        }
    })
}

struct Tunnel {
    config: Config,
    framing: Arc<ArcSwap<Framing>>,
    /// At least one. The kernel spreads packets over them: those that leave by connection, those that arrive by sending host.
    pumps: Vec<Pump>,
}

fn configure(
    tunnel: &mut Option<Tunnel>,
    config: Option<Config>,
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
        }
        _ => *tunnel = Some(Tunnel::start(config, former, failed.clone())?),
    }
    let status = tunnel.as_ref().map(|tunnel| tunnel.framing.load().status());
    Ok(status.unwrap_or_default())
}

impl Tunnel {
    fn start(
        config: Config,
        former: Option<&Framing>,
        failed: UnboundedSender<io::Error>,
    ) -> Result<Self> {
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        let (bind, queues): (fn(_) -> _, _) = match config.framing {
            // Each raw socket would get a copy of every packet.
            config::Framing::DockerEsp(_) => (Udp::bind_esp, 1),
            _ => (Udp::bind, cores.min(MAX_QUEUES)),
        };
        let framing = Arc::new(ArcSwap::from_pointee(Framing::new(&config, former)?));
        let pumps = (0..queues).map(|_| {
            let open = || Tun::open(&config.device, config.vxlan_port.is_some());
            let tun = match &config.netns {
                Some(netns) => netstate::run_in_netns(netns, open)?,
                None => open(),
            };
            let tun = tun.with_context(|| format!("cannot open TUN device {}", config.device))?;
            let udp = bind(config.listen)
                .with_context(|| format!("cannot receive packets at {}", config.listen))?;
            Ok(Pump::start(
                tun,
                udp,
                config.vxlan_port,
                framing.clone(),
                failed.clone(),
            )?)
        });
        Ok(Self {
            pumps: pumps.collect::<Result<_>>()?,
            framing,
            config,
        })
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
