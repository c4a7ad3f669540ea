//! What the tunnel of a swarm needs from its host beside the pumps: TCP, the host's addresses, and
//! a place to leave its state for a successor.

use std::fs::File;
use std::io::{Read as _, Seek as _, Write as _};
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use rustix::process::{Resource, getrlimit, setrlimit};
use socket2::{Domain, Socket, Type};
use tracing::{debug, warn};
use zeroize::Zeroizing;

use crate::config;
use crate::esp_udp::Swarm;
use crate::handover;
use crate::local::Local;
use crate::sys::bind;
use crate::tcp::{Listener, Tcp};

/// A lost address is noticed after the first time, and an added one after the second. Listing the
/// interfaces of a host with many containers takes milliseconds.
const CHECK_ADDRESSES: Duration = Duration::from_secs(1);
const LIST_ADDRESSES: Duration = Duration::from_secs(10);

pub struct SwarmHost {
    pub tcp: Arc<Tcp>,
    listener: Option<Listener>,
    pub state: File,
    former_state: Option<File>,
    next_check: Instant,
    next_listing: Instant,
}

impl SwarmHost {
    pub fn new(former_state: Option<File>) -> Result<Self> {
        // A relay may have a connection from each node.
        let mut files = getrlimit(Resource::Nofile);
        files.current = files.maximum;
        let _ = setrlimit(Resource::Nofile, files);
        Ok(Self {
            tcp: Tcp::new()?,
            listener: None,
            state: handover::create_state()?,
            former_state,
            next_check: Instant::now(),
            next_listing: Instant::now(),
        })
    }

    pub fn tcp_port(&self) -> Option<u16> {
        self.listener
            .as_ref()
            .map(|listener| listener.address.port())
    }

    /// Opens, moves or closes the TCP port. With `is_ours`, a tunnel that is being replaced has it.
    pub fn listen(&mut self, udp: SocketAddr, config: &config::Swarm, is_ours: bool) -> Result<()> {
        let port = config.tcp_port;
        if !config.accepts_tcp {
            self.listener = None;
        } else if self.tcp_port() != Some(port) {
            let address = SocketAddr::new(udp.ip(), port);
            let context = || format!("cannot listen on TCP port {port}");
            if !is_ours {
                bind(address, Type::STREAM, false).with_context(context)?;
            }
            self.listener = Some(self.tcp.listen(address).with_context(context)?);
        }
        Ok(())
    }

    pub fn update_addresses(&mut self, swarm: &Swarm) {
        let now = Instant::now();
        if now < self.next_check {
            return;
        }
        self.next_check = now + CHECK_ADDRESSES;
        let known = &swarm.local().load().addresses;
        let is_intact =
            !known.is_empty() && known.iter().all(|own| netstate::has_address(own.addr()));
        if is_intact && now < self.next_listing {
            return;
        }
        self.next_listing = now + LIST_ADDRESSES;
        match Local::read(&swarm.excluded_interfaces) {
            Ok(local) => swarm.local().store(Arc::new(local)),
            Err(error) => debug!(%error, "failed to list the host's addresses"),
        }
    }

    /// Must be called when the pumps have stopped.
    pub fn save(&mut self, swarm: &Swarm) {
        let saved = swarm.save(Instant::now()).map(Zeroizing::new);
        if let Err(error) = saved.and_then(|saved| Ok(self.state.write_all(&saved)?)) {
            warn!(%error, "cannot leave the session keys to another tunnel process");
        }
    }

    /// Must be called when the predecessor has stopped, before the pumps start.
    pub fn restore(&mut self, swarm: &Swarm) {
        let Some(mut file) = self.former_state.take() else {
            return;
        };
        let mut saved = Zeroizing::new(Vec::new());
        let read = file
            .rewind()
            .and_then(|()| file.read_to_end(&mut saved))
            .map_err(anyhow::Error::from);
        let restored = read.and_then(|_| swarm.restore(Instant::now(), &saved));
        if let Err(error) = restored {
            warn!(%error, "cannot continue the sessions of the previous tunnel process: some packets may be lost");
        }
    }
}

impl Drop for SwarmHost {
    fn drop(&mut self) {
        self.tcp.close_all();
    }
}

/// Replaces the unspecified IPv6 address by that of IPv4 if the kernel has no IPv6.
pub fn supported(listen: SocketAddr) -> SocketAddr {
    let error = Socket::new(Domain::IPV6, Type::DGRAM, None).err();
    let lacks_ipv6 = error.and_then(|error| error.raw_os_error()) == Some(libc::EAFNOSUPPORT);
    if lacks_ipv6 && listen.ip() == Ipv6Addr::UNSPECIFIED {
        return (Ipv4Addr::UNSPECIFIED, listen.port()).into();
    }
    listen
}
