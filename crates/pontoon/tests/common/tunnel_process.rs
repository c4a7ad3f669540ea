//! `pontoon tunnel` without a daemon.

use std::io::{BufRead as _, BufReader, IoSlice, Write as _};
use std::mem::MaybeUninit;
use std::net::Ipv4Addr;
use std::os::fd::{AsFd as _, OwnedFd};
use std::os::unix::net::{UnixListener, UnixStream};
use std::process::{Child, Stdio};
use std::time::Duration;

use lab::Host;
use rustix::net::{SendAncillaryBuffer, SendAncillaryMessage, SendFlags, sendmsg};
use tunnel::{Config, Framing, Status};

use super::{Shell as _, binary};

pub const DEVICE: &str = "tunnel0";

/// The process on a host, with a connection like the daemon's.
pub struct Process {
    pub child: Child,
    pub daemon: BufReader<UnixStream>,
}

impl Process {
    pub fn start(host: &Host) -> Self {
        Self::with_environment(host, &[])
    }

    pub fn with_environment(host: &Host, variables: &[(&str, &str)]) -> Self {
        Self::spawn(host, variables, Stdio::null())
    }

    /// Starts the process that will replace this one, as the daemon does in an upgrade.
    pub fn start_successor(&mut self, host: &Host, variables: &[(&str, &str)]) -> Self {
        let (former, next) = UnixStream::pair().unwrap();
        let passed = [former.as_fd()];
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
        let mut control = SendAncillaryBuffer::new(&mut space);
        control.push(SendAncillaryMessage::ScmRights(&passed));
        let line = [IoSlice::new(b"\"Successor\"\n")];
        sendmsg(
            self.daemon.get_ref(),
            &line,
            &mut control,
            SendFlags::empty(),
        )
        .unwrap();
        drop(former);
        self.daemon.read_line(&mut String::new()).unwrap();
        let variables = [variables, &[("PONTOON_PREDECESSOR", "1")]].concat();
        Self::spawn(host, &variables, OwnedFd::from(next).into())
    }

    fn spawn(host: &Host, variables: &[(&str, &str)], stdout: Stdio) -> Self {
        let path = host.dir().join("tunnel.sock");
        let _ = std::fs::remove_file(&path);
        let control = UnixListener::bind(&path).unwrap();
        let log = std::fs::File::create(host.dir().join("background-tunnel")).unwrap();
        let mut command = host.command(binary().to_str().unwrap());
        command
            .args(["tunnel", "--log-level=debug"])
            .envs(variables.iter().copied());
        command
            .stdin(OwnedFd::from(control))
            .stdout(stdout)
            .stderr(log);
        let child = command.spawn().unwrap();
        let daemon = Self::connect(host);
        Self { child, daemon }
    }

    pub fn connect(host: &Host) -> BufReader<UnixStream> {
        let stream = UnixStream::connect(host.dir().join("tunnel.sock")).unwrap();
        stream
            .set_read_timeout(Some(Duration::from_secs(60)))
            .unwrap();
        let mut daemon = BufReader::new(stream);
        daemon.read_line(&mut String::new()).unwrap();
        daemon
    }

    pub fn configure(&mut self, config: Option<&Config>) -> Result<Status, String> {
        let line = serde_json::to_string(&config).unwrap() + "\n";
        self.daemon.get_mut().write_all(line.as_bytes()).unwrap();
        let mut answer = String::new();
        self.daemon.read_line(&mut answer).unwrap();
        let status = serde_json::from_str(&answer);
        status.map_err(|_| serde_json::from_str(&answer).unwrap())
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

pub fn create_device(host: &Host, address: &str, mtu: u32, route: &str) {
    host.ok(&format!(
        "ip tuntap add {DEVICE} mode tun multi_queue vnet_hdr && ip address add {address} dev {DEVICE} &&
         ip link set {DEVICE} mtu {mtu} up && ip route add {route} dev {DEVICE}"
    ));
}

pub fn config(listen: u16, framing: Framing) -> Config {
    Config {
        device: DEVICE.into(),
        netns: None,
        listen: (Ipv4Addr::UNSPECIFIED, listen).into(),
        vxlan_port: Some(4789),
        framing,
    }
}
