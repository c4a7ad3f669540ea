//! `--subnet-lease`: the default bridge gets its subnet and MTU from a flannel network.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result};
use flannel::{
    Agent, AgentState, EngineSettings, Firewall, Identity, InterfaceRules, PublicAddresses, Source,
};
use ipnet::IpNet;
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};
use tracing::{error, warn};

use crate::instance_lock::lock_namespace;
use crate::logging;
use crate::settings::Settings;

/// Marks packets from other hosts' containers, unless `--bridge-accept-fwmark` gives another number.
const ACCEPT_MARK: u32 = 0x666c;
/// How long to wait for the store if the subnet is known from the last run.
const PATIENCE: Duration = Duration::from_secs(5);
const RETRY: Duration = Duration::from_secs(10);
const TTL: Duration = Duration::from_secs(24 * 60 * 60);

/// Leases a subnet, if the settings ask for one, and enters it into them. Then follows the other hosts in the background.
/// Also returns the lease that is still to come, if the store has not answered in time.
pub async fn apply(mut settings: Settings) -> Result<(Settings, Option<Awaited>)> {
    let Some(wanted) = settings.subnet_lease.clone() else {
        return Ok((settings, None));
    };
    let identity = Identity::new(&format!("/{}", wanted.store.prefix), "");
    lock_namespace(&identity.further_mark, &settings.data_root).await?;
    let file = settings.data_root.join("subnet.env");
    // Without the file, the host would take another subnet than its containers have.
    let previous = disk::found(std::fs::read(&file))
        .with_context(|| format!("cannot read {}", file.display()))?;
    let previous = String::from_utf8_lossy(&previous.unwrap_or_default()).into_owned();
    let (accept_mark, _) = *settings
        .firewall
        .accept_mark
        .get_or_insert((ACCEPT_MARK, u32::MAX));
    kv::open(&wanted.store, &wanted.store_options).context("cannot use --subnet-lease")?;
    let exec_root = settings.exec_root.clone();
    let arguments = logging::process_arguments("tunnel", &settings.log_level, settings.log_json);
    let agent = move |previous| flannel::Settings {
        source: Source::Etcd {
            stores: vec![(wanted.store.clone(), wanted.store_options.clone())],
            ttl: TTL,
        },
        identity: identity.clone(),
        interface: InterfaceRules {
            names: wanted.interface.iter().cloned().collect(),
            ..InterfaceRules::default()
        },
        public: PublicAddresses::default(),
        firewall: Firewall {
            masquerade: true,
            accept_mark: Some(accept_mark),
            ..Firewall::default()
        },
        iptables: None,
        previous,
        wireguard_key: exec_root.join("wgkey"),
        tunnel_sockets: ["subnet-tunnel.sock", "further-tunnel.sock"]
            .map(|name| exec_root.join(name)),
        tunnel_arguments: arguments.clone(),
    };
    let (sender, mut leased) = mpsc::channel(1);
    boxed::spawn({
        let previous = previous.clone();
        let socket = settings.exec_root.join("subnet.sock");
        async move {
            loop {
                let settings = agent(previous.clone());
                let Err(error) = follow(settings, socket.clone(), &sender, &file).await;
                error!(
                    error = format!("{error:#}"),
                    "no subnet from --subnet-lease"
                );
                sleep(retry::jittered(RETRY)).await;
            }
        }
    });
    let mut awaited = None;
    let engine = match EngineSettings::parse(&previous) {
        // The containers of the last run need the daemon, whether the store answers or not.
        Some(previous) => match timeout(PATIENCE, leased.recv()).await {
            Ok(Some(engine)) => engine,
            _ => {
                warn!(
                    "the store of --subnet-lease does not answer: using the subnet of the last run"
                );
                awaited = Some(Awaited(leased));
                previous
            }
        },
        None => leased.recv().await.context("cannot lease a subnet")?,
    };
    let bridge = |v6| {
        let address = engine
            .bridge
            .iter()
            .find(|address| address.addr().is_ipv6() == v6);
        address.map(IpNet::to_string)
    };
    (settings.bridge.bip, settings.bridge.bip6) = (bridge(false), bridge(true));
    settings.bridge.ipv6 |= settings.bridge.bip6.is_some();
    settings.bridge.masquerade = false;
    settings.bridge.leased = true;
    settings.mtu = engine.mtu;
    Ok((settings, awaited))
}

pub struct Awaited(mpsc::Receiver<EngineSettings>);

impl Awaited {
    /// Has `docker info` warn until the lease is there.
    pub fn show(mut self, networks: cnm::Controller) {
        let (flag, reason) = (
            "--subnet-lease",
            "the store has not confirmed this host's subnet",
        );
        networks.set_waiting(flag, Some(reason.into()));
        boxed::spawn(async move {
            self.0.recv().await;
            networks.set_waiting(flag, None);
        });
    }
}

/// Runs the agent until it fails.
async fn follow(
    settings: flannel::Settings,
    socket: PathBuf,
    leased: &mpsc::Sender<EngineSettings>,
    file: &Path,
) -> Result<!> {
    let previous = EngineSettings::parse(&settings.previous);
    let state = AgentState::start(&settings.identity).await?;
    let agent = Agent::start(settings, state.clone()).await?;
    let engine = agent.engine_settings();
    if previous.is_some_and(|previous| previous != engine) {
        warn!(
            "the leased subnet or its MTU has changed: restart the daemon if it is running with the previous ones"
        );
    }
    let text = agent.subnet_env();
    disk::replace_file(file, text.as_bytes(), 0o644, disk::Survives::PowerCut)?;
    let _ = leased.try_send(engine);
    tokio::select! {
        Err(error) = agent.run() => Err(error.into()),
        never = flannel::serve_socket(socket, state) => never,
    }
}
