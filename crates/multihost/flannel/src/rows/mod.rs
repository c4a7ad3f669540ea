//! What the kernel needs on this host: rows for its own subnets, and rows for each other host's lease.

mod device;
mod firewall;
mod ipip;
mod routes;
#[cfg(test)]
mod tests;
mod udp;
pub mod vxlan;
mod wireguard;

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::IpNet;
use netstate::{Mac, Row};
use serde_json::Value;
use thiserror::Error;

pub use self::firewall::{Firewall, multicast, table};
use crate::config::{Backend, NetworkConfig, Vxlan};
use crate::key::{self, KeyPair};
use crate::lease::{Attributes, Lease, PeerError, Subnets};
use crate::underlay::Underlay;

/// What this host's part of the network is made from, beside the network configuration.
#[derive(Clone, Debug)]
pub struct Local {
    /// Whether this is the host's first network, which has flanneld's names.
    pub is_first: bool,
    pub underlay: Underlay,
    pub public: PublicAddresses,
    /// For backend `wireguard`.
    pub key: Option<KeyPair>,
    /// Those of the VXLAN devices for IPv4 and IPv6, if they exist already.
    pub macs: [Option<Mac>; 2],
}

/// This host in the cluster.
#[derive(Clone, Debug)]
pub struct Site {
    pub config: NetworkConfig,
    pub local: Local,
    /// The value of this host's lease.
    pub attributes: Attributes,
}

/// The addresses by which other hosts reach this one, where they are not those of the interface.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct PublicAddresses {
    /// These also choose the interface, if one has them.
    pub v4: Option<Ipv4Addr>,
    pub v6: Option<Ipv6Addr>,
    /// Without such an interface, the agent waits. Otherwise it assumes a NAT.
    pub must_be_local: bool,
    /// These are announced instead, without any check.
    pub overwrite_v4: Option<Ipv4Addr>,
    pub overwrite_v6: Option<Ipv6Addr>,
}

impl PublicAddresses {
    /// Returns `v4` and `v6`.
    pub(crate) fn given(&self) -> Vec<IpAddr> {
        [false, true]
            .into_iter()
            .filter_map(|v6| self.of(v6)[0])
            .collect()
    }

    /// The address and its replacement.
    fn of(&self, v6: bool) -> [Option<IpAddr>; 2] {
        match v6 {
            false => [self.v4, self.overwrite_v4].map(|ip| ip.map(IpAddr::from)),
            true => [self.v6, self.overwrite_v6].map(|ip| ip.map(IpAddr::from)),
        }
    }
}

#[derive(Debug, Error)]
pub enum SiteError {
    #[error("{0} is the subnet of {1} too: this backend's route to it would cut the host off")]
    Underlay(IpNet, String),
    #[error("backend {0} carries only IPv4: set EnableIPv6 to false, or use vxlan")]
    OnlyIpv4(&'static str),
    #[error("backend host-gw needs {0}, the public address, to be an address of {1}")]
    Translated(IpAddr, String),
    #[error("PSK in the network configuration is no WireGuard key: make one with wg genpsk")]
    SharedKey,
    #[error("backend wireguard needs a key")]
    NoKey,
}

impl Site {
    /// Fails if the backend cannot work on this interface.
    pub fn new(config: NetworkConfig, local: Local) -> Result<Self, SiteError> {
        let attributes = Attributes {
            public_ip: Ipv4Addr::UNSPECIFIED,
            public_ipv6: None,
            backend: backend_type(&config.backend).into(),
            data: Value::Null,
            data_v6: Value::Null,
        };
        let mut site = Self {
            config,
            local,
            attributes,
        };
        let underlay = &site.local.underlay;
        if matches!(
            site.config.backend,
            Backend::Udp { .. } | Backend::WireGuard(_)
        ) && let Some(network) = site
            .config
            .networks()
            .find(|network| underlay.has_subnet(*network))
        {
            return Err(SiteError::Underlay(network, underlay.link.clone()));
        }
        for local in Vec::from_iter(site.config.families().filter_map(|v6| underlay.address(v6))) {
            site.announce(local)?;
        }
        Ok(site)
    }

    /// Adds what other hosts need to know to reach this one by IPv4 or IPv6.
    fn announce(&mut self, local: IpAddr) -> Result<(), SiteError> {
        let name = backend_name(&self.config.backend);
        let v6 = local.is_ipv6();
        let [chosen, overwrite] = self.local.public.of(v6);
        let public = overwrite.or(chosen).unwrap_or(local);
        let data = match &self.config.backend {
            Backend::Vxlan(options) => vxlan::data(options, self.mac(public)),
            Backend::WireGuard(options) => {
                if !options.psk.is_empty() && key::parse(&options.psk).is_none() {
                    return Err(SiteError::SharedKey);
                }
                let key = self.local.key.as_ref().ok_or(SiteError::NoKey)?;
                wireguard::data(options, key, v6)
            }
            Backend::HostGw if !v6 && public != local && overwrite.is_none() => {
                return Err(SiteError::Translated(
                    public,
                    self.local.underlay.link.clone(),
                ));
            }
            Backend::Udp { .. } | Backend::Ipip { .. } | Backend::AwsVpc { .. } | Backend::Gce
                if v6 =>
            {
                return Err(SiteError::OnlyIpv4(name));
            }
            _ => Value::Null,
        };
        match public {
            IpAddr::V4(ip) => (self.attributes.public_ip, self.attributes.data) = (ip, data),
            IpAddr::V6(ip) => {
                (self.attributes.public_ipv6, self.attributes.data_v6) = (Some(ip), data)
            }
        }
        Ok(())
    }

    /// That of the VXLAN device whose packets come from this address.
    pub fn mac(&self, public: IpAddr) -> Mac {
        vxlan::mac(public, self.local.macs[usize::from(public.is_ipv6())])
    }

    /// The longest packet that tunnels send.
    pub fn outer_mtu(&self) -> u32 {
        let configured = match &self.config.backend {
            Backend::Vxlan(options) => options.mtu,
            Backend::WireGuard(options) => options.mtu,
            _ => None,
        };
        configured.unwrap_or(self.local.underlay.mtu)
    }

    /// MTU of the containers.
    pub fn mtu(&self) -> u32 {
        let underlay = self.local.underlay.mtu;
        match &self.config.backend {
            // As with flanneld, also for IPv6: its device's lower MTU reaches senders by ICMPv6.
            Backend::Vxlan(_) => self.outer_mtu().saturating_sub(vxlan::overhead(false)),
            // The headers of IPv4 and UDP.
            Backend::Udp { .. } => underlay.saturating_sub(28),
            Backend::Ipip { .. } => underlay.saturating_sub(20),
            Backend::WireGuard(options) => options.mtu.unwrap_or(underlay).saturating_sub(80),
            Backend::HostGw | Backend::Alloc | Backend::AwsVpc { .. } | Backend::Gce => underlay,
        }
    }

    /// Returns the MTU for containers beside those that were started with `previous`. A bridge drops
    /// long packets between two MTUs, and releases up to 0f95895 left room for IPv6 around VXLAN.
    pub fn mtu_after(&self, previous: u32) -> u32 {
        let is_vxlan_v6 =
            matches!(self.config.backend, Backend::Vxlan(_)) && self.config.v6.is_some();
        if is_vxlan_v6 && previous == self.outer_mtu().saturating_sub(vxlan::overhead(true)) {
            return previous;
        }
        self.mtu()
    }

    /// Rows for this host's own subnets.
    pub fn own_rows(&self, own: Subnets) -> Vec<Row> {
        let mut rows = Vec::new();
        if let (Backend::WireGuard(options), Some(key)) = (&self.config.backend, &self.local.key) {
            rows.extend(wireguard::own_rows(
                options,
                key,
                &self.config,
                own,
                self.mtu(),
            ));
        }
        for (pool, subnet) in self.config.pools().zip(own.iter()) {
            let Some(public) = self.attributes.public(subnet.addr().is_ipv6()) else {
                continue;
            };
            match &self.config.backend {
                Backend::Vxlan(options) => {
                    rows.extend(vxlan::own_rows(
                        options,
                        &self.local.underlay,
                        self.mac(public),
                        subnet,
                    ));
                }
                Backend::Udp { port } => {
                    rows.extend(udp::own_rows(
                        &udp::device(*port, self.local.is_first),
                        pool.network,
                        subnet,
                        self.mtu(),
                    ));
                }
                Backend::Ipip { .. } => {
                    rows.extend(ipip::own_rows(&self.local.underlay, subnet, self.mtu()))
                }
                _ => {}
            }
        }
        rows
    }

    /// The tunnel that a process has to carry, with backend `udp`.
    pub fn tunnel<'a>(&self, peers: impl Iterator<Item = &'a Lease>) -> Option<tunnel::Config> {
        match self.config.backend {
            Backend::Udp { port } => udp::tunnel(
                udp::device(port, self.local.is_first),
                port,
                &self.local.underlay,
                peers,
            ),
            _ => None,
        }
    }

    /// The addresses to which tunnels send packets because of a lease and its rows.
    pub fn tunnel_ends(&self, lease: &Lease, rows: &[Row]) -> Vec<IpAddr> {
        if matches!(self.config.backend, Backend::Udp { .. }) {
            return Vec::from_iter(lease.attributes.public(false));
        }
        let end = |row: &Row| match row {
            Row::Fdb { dst, .. } => Some(*dst),
            Row::WireGuardPeer(peer) => Some(peer.endpoint.ip()),
            Row::Route(route) if route.link == ipip::DEVICE => route.via,
            _ => None,
        };
        rows.iter().filter_map(end).collect()
    }

    /// Rows that lead to the subnets of another host. `direct_link` finds the interface that reaches
    /// an address without a router.
    pub fn peer_rows(
        &self,
        lease: &Lease,
        direct_link: fn(IpAddr) -> Option<String>,
    ) -> Result<Vec<Row>, PeerError> {
        let mut rows = Vec::new();
        let underlay = &self.local.underlay;
        if lease
            .subnets
            .iter()
            .any(|subnet| underlay.has_subnet(subnet))
        {
            return Err(PeerError::Underlay(underlay.link.clone()));
        }
        if self.config.backend == Backend::Alloc {
            return Ok(rows);
        }
        let attributes = &lease.attributes;
        if attributes.backend != self.attributes.backend
            && !matches!(self.config.backend, Backend::Udp { .. })
        {
            return Err(PeerError::Backend(attributes.backend.clone()));
        }
        if let Backend::WireGuard(options) = &self.config.backend {
            return wireguard::peer_rows(options, &self.attributes, lease);
        }
        for subnet in lease.subnets.iter() {
            let v6 = subnet.addr().is_ipv6();
            let public = attributes
                .public(v6)
                .ok_or(PeerError::Missing("public address"))?;
            match &self.config.backend {
                Backend::HostGw => rows.push(routes::through(&underlay.link, subnet, public)),
                Backend::Vxlan(Vxlan {
                    direct_routing: true,
                    ..
                })
                | Backend::Ipip {
                    direct_routing: true,
                } if let Some(link) = direct_link(public) => {
                    rows.push(routes::through(&link, subnet, public));
                }
                Backend::Ipip { .. } => {
                    rows.push(routes::through_tunnel(ipip::DEVICE, subnet, public))
                }
                Backend::Vxlan(options) => {
                    let data = if v6 {
                        &attributes.data_v6
                    } else {
                        &attributes.data
                    };
                    rows.extend(vxlan::peer_rows(options, subnet, public, data)?);
                }
                _ => {}
            }
        }
        Ok(rows)
    }
}

/// Returns the name of the backend's device for an IP family, and the UDP port of its tunnel.
pub fn tunnel_device(backend: &Backend, v6: bool, is_first: bool) -> Option<(String, Option<u16>)> {
    match backend {
        Backend::Udp { port } => Some((udp::device(*port, is_first), Some(*port))),
        Backend::Vxlan(options) => Some((vxlan::device(options, v6), Some(options.port))),
        Backend::Ipip { .. } => Some((ipip::DEVICE.into(), None)),
        Backend::WireGuard(options) => {
            let (name, port) = wireguard::device(options, v6);
            Some((name.into(), Some(port)))
        }
        Backend::HostGw | Backend::Alloc | Backend::AwsVpc { .. } | Backend::Gce => None,
    }
}

/// The backend's name in the network configuration.
pub fn backend_name(backend: &Backend) -> &'static str {
    match backend {
        Backend::Udp { .. } => "udp",
        Backend::Vxlan(_) => "vxlan",
        Backend::HostGw => "host-gw",
        Backend::Ipip { .. } => "ipip",
        Backend::WireGuard(_) => "wireguard",
        Backend::Alloc => "alloc",
        Backend::AwsVpc { .. } => "aws-vpc",
        Backend::Gce => "gce",
    }
}

/// The backend's name in a lease. flannel leaves out those that others need no data of.
fn backend_type(backend: &Backend) -> &'static str {
    match backend {
        Backend::Udp { .. } | Backend::Alloc | Backend::AwsVpc { .. } | Backend::Gce => "",
        _ => backend_name(backend),
    }
}
