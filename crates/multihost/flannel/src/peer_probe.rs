//! Pings a peer's subnet through our routes, and finds out where an unanswered ping stops.

use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, UdpSocket};
use std::time::Duration;

use ipnet::IpNet;
use netstate::{Row, route_to};
use path_probe::ping;

use crate::config::{Backend, NetworkConfig};
use crate::env::host_addresses;
use crate::lease::Lease;
use crate::rows::{Site, tunnel_device};

pub const PATIENCE: Duration = Duration::from_secs(1);

/// The way to a peer's subnet.
#[derive(Clone)]
pub struct Target {
    pub subnet: IpNet,
    pub inner: IpAddr,
    /// The peer's own address, and the UDP port of the tunnel.
    outer: IpAddr,
    port: Option<u16>,
    pub link: String,
}

impl Target {
    pub fn all(site: &Site, lease: &Lease, rows: &[Row]) -> Vec<Self> {
        let target = |subnet: IpNet| {
            let v6 = subnet.addr().is_ipv6();
            let plain = rows.iter().find_map(|row| match row {
                Row::Route(route) if route.dst == subnet && !route.onlink => {
                    Some((route.link.clone(), None))
                }
                _ => None,
            });
            let (link, port) =
                plain.or(tunnel_device(&site.config.backend, v6, site.local.is_first))?;
            Some(Self {
                subnet,
                inner: inner_address(&site.config, subnet)?,
                outer: lease.attributes.public(v6)?,
                port,
                link,
            })
        };
        lease.subnets.iter().filter_map(target).collect()
    }

    pub async fn probe(&self) -> Outcome {
        match ping(self.inner, PATIENCE).await {
            Ok(true) => return Outcome::Answers,
            Ok(false) => {}
            Err(error) => return Outcome::Blocked(format!("this host cannot send to it: {error}")),
        }
        if let Ok(route) = route_to(self.inner)
            && route.and_then(|route| route.link).as_ref() != Some(&self.link)
        {
            return Outcome::Blocked(format!("this host does not route it through {}", self.link));
        }
        let socket = match self.port.map(|port| self.knock(port)).transpose() {
            Ok(socket) => socket,
            Err(error) => {
                return Outcome::Blocked(format!(
                    "this host cannot send to the tunnel's port at {}: {error}",
                    self.outer
                ));
            }
        };
        let host_answers = ping(self.outer, PATIENCE).await.unwrap_or_default();
        let error = socket.and_then(|socket| socket.take_error().ok()?);
        if error.is_some_and(|error| error.kind() == ErrorKind::ConnectionRefused) {
            Outcome::NoTunnel
        } else if host_answers {
            Outcome::OnlyHostAnswers
        } else {
            Outcome::Silent
        }
    }

    /// Sends an empty datagram, which every tunnel drops.
    fn knock(&self, port: u16) -> io::Result<UdpSocket> {
        let any = if self.outer.is_ipv6() {
            IpAddr::V6(Ipv6Addr::UNSPECIFIED)
        } else {
            IpAddr::V4(Ipv4Addr::UNSPECIFIED)
        };
        let socket = UdpSocket::bind((any, 0))?;
        socket.connect((self.outer, port))?;
        socket.send(&[])?;
        Ok(socket)
    }
}

/// Returns the address of the peer's tunnel device, or else that of its bridge.
pub fn inner_address(config: &NetworkConfig, subnet: IpNet) -> Option<IpAddr> {
    if config.backend == Backend::HostGw {
        return host_addresses(subnet).next();
    }
    Some(subnet.addr())
}

#[derive(Clone, Debug, PartialEq)]
pub enum Outcome {
    Answers,
    /// The packet does not leave this host, for this reason.
    Blocked(String),
    /// The peer reports that its tunnel's port is closed.
    NoTunnel,
    OnlyHostAnswers,
    Silent,
}
