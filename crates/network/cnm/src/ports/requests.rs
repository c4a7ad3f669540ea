//! Which host addresses and ports the user's `-p` options ask for.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use engine_types::{Error, Result};

use super::sockets::MAX_SOCKETS;
use crate::driver::{Firewall, Host, PublishesPorts};
use crate::model::{Endpoint, Mapping, Network, Publish};

/// How packets of one address family get from the host to a container's published ports.
pub(crate) struct PublishPath {
    /// The container's address.
    pub(crate) container: IpAddr,
    /// Packets are sent to a port of the host, not to the container's address.
    translated: bool,
    /// Host address of ports that are published without one.
    binding: IpAddr,
    /// A process forwards connections, because the kernel does not translate their packets.
    pub(crate) relayed: bool,
}

/// The paths of IPv4 and of IPv6.
pub(crate) type PublishPaths = [Option<PublishPath>; 2];

impl PublishPath {
    /// The path by an endpoint whose network publishes ports.
    pub fn new(
        endpoint: &Endpoint,
        network: &Network,
        driver: &dyn PublishesPorts,
        host: &Host,
        v6: bool,
    ) -> Option<Self> {
        Some(Self {
            container: endpoint.address(v6)?.addr(),
            translated: driver.translates(network, v6),
            binding: driver.host_binding(network).unwrap_or(host.default_binding),
            relayed: host.port_relay && !host.firewall.is_on(v6),
        })
    }

    /// The path from the host's IPv6 addresses to a container that has only IPv4.
    pub(crate) fn v6_to_v4(
        endpoint: &Endpoint,
        network: &Network,
        driver: &dyn PublishesPorts,
        host: &Host,
    ) -> Option<Self> {
        let relayed = host.port_relay && driver.translates(network, true);
        Some(Self {
            translated: true,
            relayed,
            ..Self::new(endpoint, network, driver, host, false).filter(|_| relayed)?
        })
    }

    /// The path that a mapping's packets take.
    pub(crate) fn of<'a>(mapping: &Mapping, paths: &'a PublishPaths) -> Option<&'a Self> {
        paths[usize::from(mapping.host_ip.is_ipv6())].as_ref()
    }

    /// Returns why a port cannot be published by this path.
    fn refusal(&self, port: &Publish, v6: bool, firewall: &Firewall) -> Option<String> {
        match (self.relayed, firewall.is_on(v6)) {
            (true, _) if port.protocol == "sctp" => Some(format!(
                "port {}/{} cannot be published at an {} address of the host: the kernel does not translate it there, and only TCP and UDP can be forwarded otherwise",
                port.target,
                port.protocol,
                if v6 { "IPv6" } else { "IPv4" },
            )),
            (false, false) => Some(format!(
                "ports cannot be published: the daemon was told not to program NAT rules (--{}=false)",
                if v6 { "ip6tables" } else { "iptables" },
            )),
            _ => None,
        }
    }
}

/// Published ports that get the same host ports at one or several of the host's addresses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct PortRequest {
    pub protocol: String,
    pub target: u16,
    pub count: u16,
    pub ips: Vec<IpAddr>,
    pub translated: bool,
    /// The first and last host port to choose from; `None` for any.
    pub host: Option<(u16, u16)>,
}

impl PortRequest {
    /// With `ipv6`, ports that name no address are also published at the host's IPv6 addresses.
    pub fn all(
        ports: &[Publish],
        paths: &PublishPaths,
        firewall: &Firewall,
        ipv6: bool,
    ) -> Result<Vec<Self>> {
        let mut all: Vec<PortRequest> = Vec::new();
        // Requests that differ only in the host's address get the same port.
        let mut alike: BTreeMap<_, Vec<usize>> = BTreeMap::new();
        for port in ports {
            for (ip, translated) in host_ips(port, paths, firewall, ipv6)? {
                let request = PortRequest {
                    protocol: port.protocol.clone(),
                    target: port.target,
                    count: port.count,
                    ips: vec![ip],
                    translated,
                    host: port.host.filter(|_| translated),
                };
                let key = (
                    &port.protocol,
                    port.target,
                    port.count,
                    translated,
                    request.host,
                );
                let alike = alike.entry(key).or_default();
                let has_room = |at: &&usize| !(translated && all[**at].ips.contains(&ip));
                match alike.iter().find(has_room).map(|at| &mut all[*at]) {
                    // Without translation, two host ports for one target open the same port.
                    Some(first) if first.ips.contains(&ip) => {}
                    Some(first) => first.ips.push(ip),
                    None => {
                        alike.push(all.len());
                        all.push(request);
                    }
                }
            }
        }
        Ok(all)
    }

    pub fn at(&self, host_port: Option<u16>) -> Vec<Mapping> {
        let mapping = |ip: &IpAddr| Mapping {
            protocol: self.protocol.clone(),
            target: self.target,
            host_ip: *ip,
            host_port,
            count: self.count,
        };
        self.ips.iter().map(mapping).collect()
    }
    pub fn is_exact(&self) -> bool {
        self.host.is_some_and(|(first, last)| first == last)
    }
    pub fn is_met_by(&self, mapping: &Mapping) -> bool {
        let allowed = match (self.host, mapping.host_port) {
            (Some((first, last)), Some(port)) => (first..=last).contains(&port),
            _ => true,
        };
        mapping.host_port.is_some() == self.translated
            && self.ips.contains(&mapping.host_ip)
            && (&self.protocol, self.target, self.count)
                == (&mapping.protocol, mapping.target, mapping.count)
            && allowed
    }
}

/// The host addresses at which a port is to be published, and whether it is translated there. If the user gave no address, it is
/// published at the default address and, if that is `0.0.0.0`, also at `[::]`.
fn host_ips(
    port: &Publish,
    paths: &PublishPaths,
    firewall: &Firewall,
    ipv6: bool,
) -> Result<Vec<(IpAddr, bool)>> {
    let asked = match port.host_ip.as_str() {
        "" => None,
        text => {
            let bad = |_| Error::invalid(format!("invalid IP address in port binding: {text}"));
            let ip: IpAddr = text.trim_matches(['[', ']']).parse().map_err(bad)?;
            Some(ip.to_canonical())
        }
    };
    let any = |v6| match v6 {
        false => IpAddr::from(Ipv4Addr::UNSPECIFIED),
        true => Ipv6Addr::UNSPECIFIED.into(),
    };
    let mut found = Vec::new();
    for (v6, path) in [false, true].into_iter().zip(paths) {
        let Some(path) = path else { continue };
        let ip = match (asked, path.binding) {
            (Some(ip), _) => ip,
            (None, default) if v6 && ipv6 && default == any(false) => any(true),
            (None, default) => default,
        };
        if ip.is_ipv6() != v6 {
            continue;
        }
        // The user did not ask for IPv6, so it is left out without an error if it is not possible.
        let implied = v6 && asked.is_none();
        match path.refusal(port, v6, firewall) {
            _ if implied && path.relayed && port.count > MAX_SOCKETS => {}
            None => found.push(match path.translated {
                true => (ip, true),
                false => (any(v6), false),
            }),
            Some(_) if implied => {}
            Some(why) => return Err(Error::invalid(why)),
        }
    }
    Ok(found)
}
