//! One network of `pontoon subnet`: its files, its mark in the kernel, and its agent.

use std::convert::Infallible;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use flannel::{Agent, AgentState, EngineSettings, Firewall, InterfaceRules, MARK, PublicAddresses};
use netstate::NetState;
use tracing::{Instrument as _, Span, info, info_span};

use super::flags::Flags;
use super::{forward_rules, server};
use crate::files::create_root;
use crate::instance_lock::{InstanceLock, find_program, is_daemon_running};
use crate::logging;

/// Ends the `subnet.env` of each network but the host's first.
const FURTHER: &str = "PONTOON_FURTHER_NETWORK=true\n";

pub struct Network {
    /// From `--networks`, or empty.
    name: String,
    file: PathBuf,
    mark: String,
    pub state: AgentState,
    _lock: InstanceLock,
}

impl Network {
    pub async fn open(flags: &Flags<'_>, name: &str) -> Result<Self> {
        let file = std::path::absolute(match name {
            "" => flags.text("subnet-file"),
            _ => format!("{}/{name}.env", flags.text("subnet-dir")),
        })?;
        let dir = file.parent().unwrap_or(Path::new("/"));
        create_root(dir)?;
        let prefix = match flags.bool("kube-subnet-mgr") {
            true => "kube-annotation-prefix",
            false => "etcd-prefix",
        };
        // Releases that knew only one network left this directory.
        let was_first = dir.join("netns").exists()
            && disk::read_text(&file).is_ok_and(|text| !text.contains(FURTHER));
        let is_first = name.is_empty()
            && (flags.is_default("subnet-file") || flags.is_default(prefix) || was_first);
        let (mark, lock) = if is_first {
            if let Some(process) = find_program("flanneld")? {
                bail!(
                    "flanneld runs on this host (process {process}): stop it first, and its routes will be taken over"
                );
            }
            (MARK.into(), InstanceLock::acquire(MARK, dir, dir).await?)
        } else {
            let mark = flannel::further_mark(&format!("{}/{name}", flags.text(prefix)));
            let lock = InstanceLock::of_namespace(&mark, dir).await?;
            (mark, lock)
        };
        let kernel = NetState::start(netstate::Config::host_only(mark.clone())).await;
        let state = AgentState::new(kernel.context("cannot manage the kernel's network state")?);
        Ok(Self {
            name: name.into(),
            file,
            mark,
            state,
            _lock: lock,
        })
    }

    /// Calls `started` once the file is written.
    pub async fn run(&self, flags: &Flags<'_>, started: impl Fn()) -> Result<Infallible> {
        let span = match self.name.as_str() {
            "" => Span::none(),
            name => info_span!("network", name),
        };
        let agent = async {
            let agent = Agent::start(self.settings(flags)?, self.state.clone()).await?;
            let engine = agent.engine_settings();
            let end = if self.mark == MARK { "" } else { FURTHER };
            write(&self.file, &(engine.subnet_env(agent.config()) + end))?;
            if let Some(file) = flags.optional("docker-opts") {
                write(
                    Path::new(&file),
                    &engine.docker_options(&flags.text("docker-opts-key")),
                )?;
            }
            if flags.bool("iptables-forward-rules") {
                let pause =
                    Duration::from_secs(flags.number("iptables-resync")?.unwrap_or(5).max(1));
                tokio::spawn(forward_rules::keep(
                    agent.config().networks().collect(),
                    pause,
                ));
            }
            started();
            info!(file = %self.file.display(), "subnet is ready");
            Ok(agent.run().await?)
        };
        tokio::select! {
            failed = agent.instrument(span) => failed,
            never = server::serve_socket(server::socket_beside(&self.file), self.state.clone()) => Ok(never),
        }
    }

    fn settings(&self, flags: &Flags<'_>) -> Result<flannel::Settings> {
        let tunnel_socket = match self.mark == MARK {
            true => self.file.with_file_name("tunnel.sock"),
            false => self.file.with_extension("tunnel.sock"),
        };
        Ok(flannel::Settings {
            source: flags.source(&self.name)?,
            mark: self.mark.clone(),
            is_running: is_daemon_running,
            interface: InterfaceRules {
                names: flags.list("iface"),
                patterns: flags.patterns("iface-regex")?,
                can_reach: flags.address("iface-can-reach")?,
                public: None,
            },
            public: PublicAddresses {
                v4: flags.address("public-ip")?,
                v6: flags.address("public-ipv6")?,
                ..PublicAddresses::default()
            },
            firewall: Firewall {
                masquerade: flags.bool("ip-masq"),
                accept_mark: flags.number("accept-fwmark")?,
                blackhole: flags.bool("ip-blackhole-route"),
            },
            wireguard_key: std::env::var_os("WIREGUARD_KEY_FILE")
                .map_or_else(|| self.file.with_file_name("wgkey"), Into::into),
            previous: EngineSettings::parse(&disk::read_text(&self.file).unwrap_or_default()),
            tunnel: tunnel::supervise(
                tunnel_socket,
                logging::process_arguments("tunnel", flags.log_level(), false),
            ),
        })
    }
}

/// Replaces a file at once, so that nobody reads half of it.
fn write(path: &Path, text: &str) -> Result<()> {
    disk::replace_file(path, text.as_bytes(), 0o644, disk::Survives::Crash)
        .with_context(|| format!("cannot write {}", path.display()))
}
