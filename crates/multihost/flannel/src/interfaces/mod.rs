//! Chooses the interface to the other hosts and its addresses, by the rules of flanneld
//! (`pkg/ipmatch`). Where flanneld would give up, a few more rules follow.

#[cfg(test)]
mod tests;

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};

use ipnet::IpNet;
use netstate::{HostAddress, HostInterface};
use regex::Regex;
use thiserror::Error;

use crate::config::NetworkConfig;
use crate::rows::PublicAddresses;
use crate::underlay::Underlay;

/// VirtualBox and QEMU give every machine this address behind their NAT.
const HYPERVISOR_NAT: Ipv4Addr = Ipv4Addr::new(10, 0, 2, 15);

/// The user's rules for choosing the interface. The first rule that finds one decides.
#[derive(Clone, Debug, Default)]
pub struct InterfaceRules {
    /// Names or addresses.
    pub names: Vec<String>,
    /// Patterns for addresses and names.
    pub patterns: Vec<Regex>,
    /// The interface that leads to this address.
    pub can_reach: Option<IpAddr>,
}

impl InterfaceRules {
    /// Whether the user has chosen the interface.
    pub(crate) fn is_chosen(&self) -> bool {
        !self.names.is_empty() || !self.patterns.is_empty() || self.can_reach.is_some()
    }
}

#[derive(Debug, Error)]
pub enum InterfaceError {
    #[error("cannot list the host's interfaces")]
    List(#[from] io::Error),
    #[error(
        "no interface fits --iface, --iface-regex or --iface-can-reach, and has a usable address in each IP family of the network"
    )]
    NoMatch,
    #[error("the host has no default route: choose the interface to the other hosts with --iface")]
    NoDefaultRoute,
    #[error("{0} has no usable {1} address: choose another interface with --iface")]
    NoAddress(String, &'static str),
    #[error(
        "no interface has {0}, this host's public address; for the address of a NAT, use the annotation public-ip-overwrite"
    )]
    NoPublic(IpAddr),
}

type Result<T> = std::result::Result<T, InterfaceError>;

/// The host's interfaces at one moment.
pub struct Interfaces {
    all: Vec<HostInterface>,
    /// For each IP family of the network, whether it is IPv6.
    families: Vec<bool>,
    /// The interfaces with a default route in the first family, the best first.
    defaults: Vec<String>,
    /// Returns the interface and the source address of packets to an address.
    route: fn(IpAddr) -> Option<(Option<String>, IpAddr)>,
}

impl Interfaces {
    pub fn read(config: &NetworkConfig) -> Result<Self> {
        let all = netstate::host_interfaces()?;
        Ok(Self {
            defaults: netstate::default_route_links(&all, config.v4.is_none())?,
            families: config.families().collect(),
            all,
            route: |to| Some((netstate::route_to(to).ok()??.link, source_for(to)?)),
        })
    }

    pub fn choose(&self, rules: &InterfaceRules, public: PublicAddresses) -> Result<Underlay> {
        let given = public.given();
        if rules.is_chosen() {
            let mut found = self.candidates(rules).into_iter();
            let found = found.find_map(|(link, matched)| {
                self.describe(link, &[&given[..], &matched].concat()).ok()
            });
            return found.ok_or(InterfaceError::NoMatch);
        }
        if let Some(first) = given.first() {
            match self.with_address(*first) {
                Some(link) => return self.describe(link, &given),
                None if public.must_be_local => return Err(InterfaceError::NoPublic(*first)),
                None => {}
            }
        }
        let default = self.defaults.first().and_then(|name| self.named(name));
        // The default route may have several next hops, or be in another table.
        let default = default.or_else(|| self.with_address(self.route_outside()?.1));
        self.describe(default.ok_or(InterfaceError::NoDefaultRoute)?, &given)
    }

    /// Describes the interface that has the first of these addresses, and prefers all of them.
    pub fn having(&self, addresses: &[IpAddr]) -> Option<Underlay> {
        self.describe(self.with_address(*addresses.first()?)?, addresses)
            .ok()
    }

    /// Describes the interface of `home` as it is now, without addresses that merely remain there
    /// while its own are away.
    pub fn successor(
        mut self,
        home: &Underlay,
        rules: &InterfaceRules,
        public: PublicAddresses,
    ) -> Option<Underlay> {
        let sources = home.sources();
        let has_makeshift = |v6| first(home, v6).is_some_and(is_makeshift);
        for link in &mut self.all {
            link.addresses.retain(|own| {
                !is_makeshift(own.prefix) || has_makeshift(own.prefix.addr().is_ipv6())
            });
        }
        // The address may have moved to a bridge or a bond.
        let found = self.having(&sources).or_else(|| {
            if rules.is_chosen() {
                self.choose(rules, public)
                    .ok()
                    .filter(|found| found.link == home.link)
            } else {
                self.describe(self.named(&home.link)?, &sources).ok()
            }
        })?;
        let is_lost = |ip: &IpAddr| sources.contains(ip) && !found.sources().contains(ip);
        if public.given().iter().any(is_lost) {
            return None;
        }
        // The default route may come back later than the address.
        Some(Underlay {
            is_bypassed: home.is_bypassed,
            ..found
        })
    }

    /// Returns the interfaces that the rules name, each with the addresses that have matched.
    fn candidates(&self, rules: &InterfaceRules) -> Vec<(&HostInterface, Vec<IpAddr>)> {
        let mut found = Vec::new();
        let owner = |ip| Some((self.with_address(ip)?, vec![ip]));
        for name in &rules.names {
            found.extend(name.parse().ok().and_then(owner));
            found.extend(self.named(name).map(|link| (link, Vec::new())));
            let addresses = self.all.iter().flat_map(|link| &link.addresses);
            let labelled = addresses.filter(|own| name.contains(':') && own.label == *name);
            found.extend(labelled.filter_map(|own| owner(own.prefix.addr())));
        }
        // flanneld tries one interface for each pattern, and wants a match in each IP family.
        let mut further = Vec::new();
        for pattern in &rules.patterns {
            let matched = self
                .all
                .iter()
                .map(|link| (link, self.matching(link, pattern)));
            let matched = matched.filter(|(_, addresses)| !addresses.is_empty());
            let named = self.all.iter().filter(|link| pattern.is_match(&link.name));
            let named = named.map(|link| (link, Vec::new()));
            let complete = matched
                .clone()
                .filter(|(_, addresses)| addresses.len() == self.families.len());
            found.extend(complete.chain(named.clone()).next());
            further.extend(matched.chain(named));
        }
        let route = rules.can_reach.and_then(self.route);
        found.extend(route.and_then(|(_, source)| owner(source)));
        found.extend(further);
        found
    }

    /// Returns the best address of each IP family that matches.
    fn matching(&self, link: &HostInterface, pattern: &Regex) -> Vec<IpAddr> {
        let addresses = ranked(link, &[]);
        let best = |v6: &bool| {
            let mut all = addresses.iter().map(IpNet::addr);
            all.find(|ip| {
                ip.is_ipv6() == *v6 && !ip.is_loopback() && pattern.is_match(&ip.to_string())
            })
        };
        self.families.iter().filter_map(best).collect()
    }

    fn describe(&self, link: &HostInterface, preferred: &[IpAddr]) -> Result<Underlay> {
        let mut addresses = ranked(link, preferred);
        addresses.retain(|own| self.families.contains(&own.addr().is_ipv6()));
        let outside = self.route_outside().and_then(|(link, _)| link);
        // An address on `lo` sends by the link of the default route, with that link's MTU.
        let sender = if link.name == "lo" {
            outside.as_ref().and_then(|name| self.named(name))
        } else {
            None
        };
        let underlay = Underlay {
            link: link.name.clone(),
            index: link.index,
            mtu: sender.unwrap_or(link).mtu,
            is_bypassed: self.defaults.contains(&link.name)
                && outside.is_some_and(|other| other != link.name),
            addresses,
        };
        match self
            .families
            .iter()
            .find(|v6| underlay.address(**v6).is_none())
        {
            Some(v6) => Err(InterfaceError::NoAddress(
                underlay.link,
                if *v6 { "IPv6" } else { "IPv4" },
            )),
            None => Ok(underlay),
        }
    }

    /// Looks up an address for documentation, which has no route of its own.
    fn route_outside(&self) -> Option<(Option<String>, IpAddr)> {
        (self.route)(if *self.families.first()? {
            Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1).into()
        } else {
            Ipv4Addr::new(192, 0, 2, 1).into()
        })
    }

    fn named(&self, name: &str) -> Option<&HostInterface> {
        self.all.iter().find(|link| link.name == name)
    }

    fn with_address(&self, ip: IpAddr) -> Option<&HostInterface> {
        self.all
            .iter()
            .find(|link| link.addresses.iter().any(|own| own.prefix.addr() == ip))
    }
}

/// Returns why flanneld's `usual` choice cannot be right on a node whose InternalIP is on `internal`.
/// `others` are the addresses that the other nodes announce.
pub fn why_wrong(usual: &Underlay, internal: &Underlay, others: &[IpAddr]) -> Option<String> {
    let mut pairs = [false, true]
        .into_iter()
        .filter_map(|v6| first(usual, v6).zip(first(internal, v6)));
    pairs.find_map(|(chosen, better)| {
        let ip = chosen.addr();
        let others = Vec::from_iter(
            others
                .iter()
                .filter(|other| other.is_ipv6() == ip.is_ipv6()),
        );
        let is_same_link = usual.link == internal.link;
        let has_neighbours = others
            .iter()
            .any(|other| **other != ip && usual.is_on_link(**other));
        let reason = if chosen == better {
            return None;
        } else if others.contains(&&ip) {
            "another node announces it too"
        } else if has_neighbours && !is_same_link {
            return None;
        } else if is_link_local(ip) {
            "it is link-local"
        } else if is_same_link && is_makeshift(chosen) && !is_makeshift(better) {
            "it has no subnet, like a floating address"
        } else if is_same_link {
            return None;
        } else if ip == HYPERVISOR_NAT {
            "it is behind the NAT of VirtualBox or QEMU"
        } else if !others.is_empty() && others.iter().all(|other| internal.is_on_link(**other)) {
            "all other nodes are on another interface"
        } else {
            return None;
        };
        Some(format!(
            "flanneld would choose {ip} on {}, but {reason}",
            usual.link
        ))
    })
}

fn first(underlay: &Underlay, v6: bool) -> Option<IpNet> {
    underlay
        .addresses
        .iter()
        .copied()
        .find(|own| own.addr().is_ipv6() == v6)
}

/// Whether an address is link-local, or has no subnet like those of kube-vip and keepalived.
fn is_makeshift(address: IpNet) -> bool {
    is_link_local(address.addr()) || address.prefix_len() == address.max_prefix_len()
}

fn is_link_local(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(ip) => ip.is_link_local(),
        IpAddr::V6(ip) => ip.is_unicast_link_local(),
    }
}

/// Returns the usable addresses of an interface, the best first.
fn ranked(link: &HostInterface, preferred: &[IpAddr]) -> Vec<IpNet> {
    let is_usable = |own: &&HostAddress| {
        let ip = own.prefix.addr();
        // A link-local IPv6 address is only valid together with an interface.
        (ip.is_ipv4() || !is_link_local(ip)) && (!own.is_deprecated || preferred.contains(&ip))
    };
    let mut addresses = Vec::from_iter(link.addresses.iter().filter(is_usable));
    addresses.sort_by_key(|own| {
        let ip = own.prefix.addr();
        let place = preferred.iter().position(|wanted| *wanted == ip);
        (
            place.unwrap_or(usize::MAX),
            ip.is_loopback(),
            is_link_local(ip),
            own.is_dynamic,
            own.is_secondary,
        )
    });
    addresses.iter().map(|own| own.prefix).collect()
}

/// The address that the kernel would use as the source of packets to `address`. Nothing is sent.
fn source_for(address: IpAddr) -> Option<IpAddr> {
    let any: IpAddr = match address {
        IpAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        IpAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };
    let socket = UdpSocket::bind(SocketAddr::new(any, 0)).ok()?;
    socket.connect(SocketAddr::new(address, 9)).ok()?;
    Some(socket.local_addr().ok()?.ip())
}
