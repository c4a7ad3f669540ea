//! The tunnel process of a swarm's node, without a daemon.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{Ipv4Addr, SocketAddr};
use std::os::fd::OwnedFd;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result};
use lab::Host;
use tunnel::{Config, Framing, HostKey, Status, Swarm, SwarmPeer};

use crate::process::Running;

pub struct BareTunnel {
    /// Takes effect with [`Self::configure`].
    pub swarm: Swarm,
    device: String,
    listen: SocketAddr,
    control: BufReader<UnixStream>,
    _process: Running,
}

/// Returns the same key for the same number.
pub fn key(number: usize) -> HostKey {
    let mut bytes = [1; 32];
    bytes[8..16].copy_from_slice(&(number as u64).to_be_bytes());
    bytes.into()
}

impl BareTunnel {
    /// A host can have many: each carries the packets whose source is its `address`.
    pub fn start(
        binary: &Path,
        host: &Host,
        key: HostKey,
        address: Ipv4Addr,
        listen: SocketAddr,
    ) -> Result<Self> {
        let table = address.to_bits();
        let device = format!("t{table:x}");
        let script = format!(
            "tuntap add {device} mode tun multi_queue vnet_hdr
             link set {device} addrgenmode none
             link set {device} up
             address add {address} dev {device}
             route add default dev {device} table {table}
             rule add from {address} table {table}"
        );
        host.exec_with(&["ip", "-batch", "-"], script.as_bytes())?
            .ok()?;
        std::fs::create_dir_all(host.dir())?;
        let socket = host.dir().join(&device);
        let mut command = host.command(&binary.to_string_lossy());
        command.arg("tunnel");
        command.stdin(OwnedFd::from(UnixListener::bind(&socket)?));
        let process = Running::start(&mut command)?;
        let control = UnixStream::connect(&socket)?;
        control.set_read_timeout(Some(Duration::from_secs(60)))?;
        let mut control = BufReader::new(control);
        // The process greets.
        control.read_line(&mut String::new())?;
        let swarm = Swarm {
            address,
            key,
            counter: socket.with_extension("counter"),
            tcp_port: listen.port(),
            excluded_interfaces: Vec::new(),
            accepts_tcp: false,
            relay_rank: None,
            peers: Vec::new(),
            probed: [].into(),
        };
        Ok(Self {
            swarm,
            device,
            listen,
            control,
            _process: process,
        })
    }

    pub fn configure(&mut self, peers: &[SwarmPeer]) -> Result<Status> {
        let others = peers
            .iter()
            .filter(|peer| peer.address != self.swarm.address);
        self.swarm.peers = others.cloned().collect();
        let config = Config {
            device: self.device.clone(),
            netns: None,
            listen: self.listen,
            vxlan_port: Some(4789),
            framing: Framing::Swarm(self.swarm.clone()),
        };
        let line = serde_json::to_string(&config)? + "\n";
        self.control.get_mut().write_all(line.as_bytes())?;
        let mut answer = String::new();
        self.control.read_line(&mut answer)?;
        serde_json::from_str(&answer).with_context(|| format!("the tunnel answers {answer:?}"))
    }
}
