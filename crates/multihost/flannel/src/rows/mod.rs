//! What the kernel needs on this host: rows for its own subnets, and rows for each other host's lease.

mod device;
mod firewall;
mod ipip;
mod routes;
#[cfg(test)]
mod tests;
mod udp;
mod vxlan;
mod wireguard;

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use netstate::Row;
use serde_json::Value;
use thiserror::Error;

pub use self::firewall::{Firewall, MARK};
use crate::config::{Backend, NetworkConfig, Vxlan};
use crate::key::{self, KeyPair};
use crate::lease::{Attributes, Lease, PeerError, Subnets};
use crate::underlay::Underlay;

/// This host in the cluster.
#[derive(Clone, Debug)]
pub struct Site {
    pub config: NetworkConfig,
    pub underlay: Underlay,
    pub firewall: Firewall,
    /// The value of this host's lease.
    pub attributes: Attributes,
    /// For backend `wireguard`.
    key: Option<KeyPair>,
}

/// The addresses by which other hosts reach this one, where they are not those of the interface.
#[derive(Clone, Copy, Debug, Default)]
pub struct PublicAddresses {
    pub v4: Option<Ipv4Addr>,
    pub v6: Option<Ipv6Addr>,
}

#[derive(Debug, Error)]
pub enum SiteError {
    #[error("{0} has no {1} address: choose another interface with --iface")]
    NoAddress(String, &'static str),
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
    pub fn new(
        config: NetworkConfig,
        underlay: Underlay,
        public: PublicAddresses,
        firewall: Firewall,
        key: Option<KeyPair>,
    ) -> Result<Self, SiteError> {
        let attributes = Attributes {
            public_ip: Ipv4Addr::UNSPECIFIED,
            public_ipv6: None,
            backend: backend_type(&config.backend).into(),
            data: Value::Null,
            data_v6: Value::Null,
        };
        let mut site = Self {
            config,
            underlay,
            firewall,
            attributes,
            key,
        };
        let families: Vec<bool> = site
            .config
            .pools()
            .map(|pool| pool.network.addr().is_ipv6())
            .collect();
        for v6 in families {
            site.announce(v6, public)?;
        }
        Ok(site)
    }

    /// The same host on another underlay.
    pub fn at(&self, underlay: Underlay, public: PublicAddresses) -> Result<Self, SiteError> {
        Self::new(
            self.config.clone(),
            underlay,
            public,
            self.firewall,
            self.key.clone(),
        )
    }

    /// Adds what other hosts need to know to reach this one by IPv4 or IPv6.
    fn announce(&mut self, v6: bool, public: PublicAddresses) -> Result<(), SiteError> {
        let name = backend_name(&self.config.backend);
        let missing =
            || SiteError::NoAddress(self.underlay.link.clone(), if v6 { "IPv6" } else { "IPv4" });
        let local = self.underlay.address(v6).ok_or_else(missing)?;
        let public = match v6 {
            false => public.v4.map(IpAddr::from),
            true => public.v6.map(IpAddr::from),
        };
        let public = public.unwrap_or(local);
        let data = match &self.config.backend {
            Backend::Vxlan(options) => vxlan::data(options, public),
            Backend::WireGuard(options) => {
                if !options.psk.is_empty() && key::parse(&options.psk).is_none() {
                    return Err(SiteError::SharedKey);
                }
                let key = self.key.as_ref().ok_or(SiteError::NoKey)?;
                wireguard::data(options, key, v6)
            }
            Backend::HostGw if public != local => {
                return Err(SiteError::Translated(public, self.underlay.link.clone()));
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

    /// MTU of the containers.
    pub fn mtu(&self) -> u32 {
        let underlay = self.underlay.mtu;
        match &self.config.backend {
            Backend::Vxlan(options) => vxlan::mtu(options, underlay, self.config.v6.is_some()),
            // The headers of IPv4 and UDP.
            Backend::Udp { .. } => underlay.saturating_sub(28),
            Backend::Ipip { .. } => underlay.saturating_sub(20),
            Backend::WireGuard(options) => options.mtu.unwrap_or(underlay).saturating_sub(80),
            Backend::HostGw | Backend::Alloc | Backend::AwsVpc { .. } | Backend::Gce => underlay,
        }
    }

    /// Rows for this host's own subnets.
    pub fn own_rows(&self, own: Subnets) -> Vec<Row> {
        let mut rows = self.firewall.rows(&self.config, own);
        if let (Backend::WireGuard(options), Some(key)) = (&self.config.backend, &self.key) {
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
                        &self.underlay,
                        public,
                        subnet,
                        self.mtu(),
                    ));
                }
                Backend::Udp { .. } => {
                    rows.extend(udp::own_rows(pool.network, subnet, self.mtu()));
                }
                Backend::Ipip { .. } => {
                    rows.extend(ipip::own_rows(&self.underlay, subnet, self.mtu()))
                }
                _ => {}
            }
        }
        rows
    }

    /// The tunnel that a process has to carry, with backend `udp`.
    pub fn tunnel<'a>(&self, peers: impl Iterator<Item = &'a Lease>) -> Option<tunnel::Config> {
        match self.config.backend {
            Backend::Udp { port } => udp::tunnel(port, &self.underlay, peers),
            _ => None,
        }
    }

    /// Rows that lead to the subnets of another host.
    pub fn peer_rows(&self, lease: &Lease) -> Result<Vec<Row>, PeerError> {
        let mut rows = Vec::new();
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
                Backend::HostGw => rows.push(routes::through(&self.underlay, subnet, public)),
                Backend::Vxlan(Vxlan {
                    direct_routing: true,
                    ..
                })
                | Backend::Ipip {
                    direct_routing: true,
                } if self.underlay.is_on_link(public) => {
                    rows.push(routes::through(&self.underlay, subnet, public));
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

/// The backend's name in the network configuration.
fn backend_name(backend: &Backend) -> &'static str {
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
