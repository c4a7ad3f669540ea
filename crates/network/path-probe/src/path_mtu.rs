//! Path MTU discovery: runs the prober with a raw socket and tells the kernel what was measured.
//!
//! The kernel's path MTU cache makes a tunnel device answer longer packets of containers with "fragmentation needed", and
//! fragment those that allow it. A router that reports its MTU fills this cache itself. Where packets are lost without a
//! report, we send this host the report that is missing.

use std::hash::{BuildHasher as _, RandomState};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use engine_types::{Error, Result};
use netstate::{KernelNetwork, Ns, run_in};
use rustix::io::Errno;
use rustix::net::sockopt;
use tokio::net::UdpSocket;

use crate::echo_socket::{self, READ_LENGTH};
use crate::icmp::{self, Answer};
use crate::ip;
use crate::prober::{EchoRequest, PERIOD, Prober};
use crate::tunnels::{InnerPath, PathChange, Tunnels};

/// Interval at which the list of nodes is read, and the pause after a socket error.
const TICK: Duration = Duration::from_secs(2);
/// Tests shorten the time between two measurements of a path with this environment variable.
const PERIOD_SECONDS: &str = "PONTOON_PATH_MTU_SECONDS";

/// Measures the paths from the tunnel address `own` to all nodes until it is dropped. Returns only if the socket cannot be
/// opened.
pub async fn follow_path_mtus(
    kernel: &dyn KernelNetwork,
    tunnels: &dyn Tunnels,
    own: IpAddr,
) -> Result<()> {
    let opened = run_in(kernel, &Ns::Host, move || open(own))
        .await
        .map_err(Error::system)?;
    let socket = opened
        .and_then(|(icmp, lookup)| {
            Ok(IcmpSocket {
                icmp: UdpSocket::from_std(icmp)?,
                lookup,
                own,
                id: RandomState::new().hash_one(own) as u16,
            })
        })
        .map_err(|e| Error::system(format!("cannot open an ICMP socket at {own}: {e}")))?;
    let mut buffer = [0; READ_LENGTH];
    let mut prober = Prober::new(RandomState::new().hash_one(own), period());
    let mut tick = tokio::time::interval(TICK);
    loop {
        while let Some(request) = prober.poll_transmit() {
            match socket.send_request(request).await {
                Err(error) if error.raw_os_error() == Some(Errno::MSGSIZE.raw_os_error()) => {
                    prober.handle_refused(Instant::now(), request);
                }
                Err(error) => {
                    tracing::trace!(node = %request.node, %error, "cannot send an echo request");
                }
                Ok(()) => {}
            }
        }
        while let Some(result) = prober.poll_result() {
            let mut limited = Vec::new();
            if result.mtu > socket.cached_mtu(result.node).unwrap_or(u32::MAX) {
                flush_caches(kernel, tunnels, result.node).await;
                limited.extend(prober.limited_paths());
            } else if result.mtu < result.full {
                limited.push((result.node, result.mtu));
            }
            for (node, mtu) in limited {
                socket.set_cached_mtu(node, mtu).await;
                if let Some(path) = tunnels.encrypted_path(node, mtu)
                    && let Err(error) = set_inner_mtu(kernel, path, node).await
                {
                    tracing::debug!(%node, mtu, %error, "cannot set the path MTU of encrypted networks");
                }
            }
            if result.mtu != result.former {
                log_change(&result);
                tunnels.report_path(&result);
            }
        }
        let timeout = async {
            match prober.poll_timeout() {
                Some(at) => tokio::time::sleep_until(at.into()).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            _ = tick.tick() => {
                prober.set_nodes(Instant::now(), &tunnels.nodes(own));
                let busy = tunnels.busy_nodes().await;
                prober.set_busy(Instant::now(), |node| busy.as_ref().is_none_or(|busy| busy.contains(node)));
            }
            received = socket.icmp.recv_from(&mut buffer) => {
                let (length, from) = match received {
                    Ok(received) => received,
                    Err(error) => {
                        tracing::debug!(%error, "cannot receive echo replies");
                        tokio::time::sleep(TICK).await;
                        continue;
                    }
                };
                let now = Instant::now();
                match icmp::parse_answer(own.is_ipv6(), &buffer[..length.min(READ_LENGTH)]) {
                    Some(Answer::Reply { id, sequence }) if id == socket.id => {
                        prober.handle_reply(now, from.ip(), sequence);
                    }
                    Some(Answer::TooBig { to, id, sequence, mtu }) if id == socket.id => {
                        prober.handle_too_big(now, to, sequence, mtu);
                    }
                    _ => {}
                }
            }
            () = timeout => prober.handle_timeout(Instant::now()),
        }
    }
}

fn period() -> Duration {
    match std::env::var(PERIOD_SECONDS).unwrap_or_default().parse() {
        Ok(seconds @ 1..) => PERIOD.min(Duration::from_secs(seconds)),
        _ => PERIOD,
    }
}

/// No router's report reaches the namespace of encrypted networks. Until it has this one, the host fragments their packets.
async fn set_inner_mtu(kernel: &dyn KernelNetwork, path: InnerPath, node: IpAddr) -> Result<()> {
    let InnerPath { ns, own, mtu } = path;
    let report = move || {
        let (socket, _) = open(own)?;
        socket.send_to(&icmp::too_big(own, node, 0, mtu), (own, 0))
    };
    let sent = run_in(kernel, &ns, report).await.map_err(Error::system)?;
    sent.map(drop).map_err(Error::system)
}

fn log_change(change: &PathChange) {
    let PathChange {
        node,
        full,
        mtu,
        former,
    } = change;
    match mtu < former {
        true => {
            tracing::warn!(%node, path_mtu = mtu, full, "packets of full size do not reach a node: senders are told its path MTU");
        }
        false => tracing::info!(%node, path_mtu = mtu, "path MTU to a node has grown"),
    }
}

/// Flushes the path MTU caches that may hold the path to a node: the host's, for the tunnel's packets, and those of
/// containers that got an error. Otherwise the kernel keeps a smaller MTU for minutes.
async fn flush_caches(kernel: &dyn KernelNetwork, tunnels: &dyn Tunnels, node: IpAddr) {
    let mut namespaces = tunnels.namespaces_to(node);
    namespaces.insert(Ns::Host);
    for ns in namespaces {
        let flushed = run_in(kernel, &ns, netstate::flush_path_mtus).await;
        if let Err(error) | Ok(Err(error)) = flushed
            .map(|r| r.map_err(Error::system))
            .map_err(Error::system)
        {
            tracing::debug!(%ns, %error, "cannot flush the path MTU cache");
        }
    }
}

struct IcmpSocket {
    /// A raw socket at the tunnel's address. The type is that of UDP because tokio has none for raw sockets.
    icmp: UdpSocket,
    /// Reads the kernel's path MTU cache; sends nothing.
    lookup: std::net::UdpSocket,
    own: IpAddr,
    /// Identifier of our echo requests.
    id: u16,
}

fn open(own: IpAddr) -> io::Result<(std::net::UdpSocket, std::net::UdpSocket)> {
    let socket = echo_socket::open(own.is_ipv6())?;
    socket.bind(&SocketAddr::new(own, 0).into())?;
    Ok((socket.into(), std::net::UdpSocket::bind((own, 0))?))
}

impl IcmpSocket {
    async fn send_request(&self, request: EchoRequest) -> io::Result<()> {
        let v6 = request.node.is_ipv6();
        let length = (request.size as usize).saturating_sub(ip::header_len(v6));
        let message = icmp::echo_request(v6, self.id, request.sequence, length);
        self.send(request.node, &message).await
    }

    /// Sets the path MTU in the kernel's cache, by sending this host the error that a router would.
    async fn set_cached_mtu(&self, node: IpAddr, mtu: u32) {
        let message = icmp::too_big(self.own, node, self.id, mtu);
        if let Err(error) = self.send(self.own, &message).await {
            tracing::debug!(%node, mtu, %error, "cannot set the path MTU in the kernel's cache");
        }
    }

    /// Returns the path MTU in the kernel's cache or, without an entry, that of the link.
    fn cached_mtu(&self, node: IpAddr) -> io::Result<u32> {
        const ANY_PORT: u16 = 9;
        self.lookup.connect((node, ANY_PORT))?;
        Ok(match node {
            IpAddr::V4(_) => sockopt::ip_mtu(&self.lookup)?,
            IpAddr::V6(_) => sockopt::ipv6_mtu(&self.lookup)?,
        })
    }

    async fn send(&self, to: IpAddr, message: &[u8]) -> io::Result<()> {
        let to = SocketAddr::new(to, 0);
        self.icmp.send_to(message, to).await.map(drop)
    }
}
