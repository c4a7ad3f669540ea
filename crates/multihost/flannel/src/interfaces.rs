//! Chooses the interface to the other hosts, by flannel's rules.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};

use if_addrs::{IfAddr, Interface};
use ipnet::IpNet;
use regex::Regex;
use thiserror::Error;

/// What the user said about the interface. The first rule that finds one decides.
#[derive(Clone, Debug, Default)]
pub struct InterfaceRules {
    /// Names or addresses.
    pub names: Vec<String>,
    /// Patterns for addresses and names.
    pub patterns: Vec<Regex>,
    /// The interface that leads to this address.
    pub can_reach: Option<IpAddr>,
    /// The interface that has this address, if any has it.
    pub public: Option<IpAddr>,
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
    List(#[source] std::io::Error),
    #[error("no interface fits --iface, --iface-regex or --iface-can-reach")]
    NoMatch,
    #[error("the host has no default route: choose the interface to the other hosts with --iface")]
    NoDefaultRoute,
}

/// Returns the interface's name and its addresses. The one that a rule has found comes first.
pub fn find(rules: &InterfaceRules) -> Result<(String, Vec<IpNet>), InterfaceError> {
    let all = if_addrs::get_if_addrs().map_err(InterfaceError::List)?;
    Ok(describe(&all, find_in(rules, &all, source_for)?))
}

/// An address with a label has that as its interface's name, such as `eth0:1`.
fn link_of(interface: &Interface) -> &str {
    interface.name.split(':').next().unwrap_or_default()
}

fn describe(all: &[Interface], found: &Interface) -> (String, Vec<IpNet>) {
    let others = all
        .iter()
        .filter(|other| link_of(other) == link_of(found) && other.addr != found.addr);
    let addresses =
        [found]
            .into_iter()
            .chain(others)
            .filter_map(|interface| match &interface.addr {
                IfAddr::V4(v4) => IpNet::new(v4.ip.into(), v4.prefixlen).ok(),
                // These are only valid together with an interface.
                IfAddr::V6(v6) if v6.ip.is_unicast_link_local() => None,
                IfAddr::V6(v6) => IpNet::new(v6.ip.into(), v6.prefixlen).ok(),
            });
    (link_of(found).to_owned(), addresses.collect())
}

fn find_in<'a>(
    rules: &InterfaceRules,
    all: &'a [Interface],
    source_for: impl Fn(IpAddr) -> Option<IpAddr>,
) -> Result<&'a Interface, InterfaceError> {
    let with_address = |address: IpAddr| all.iter().find(|interface| interface.ip() == address);
    let named = |name: &String| {
        let address = name.parse().ok().and_then(with_address);
        address.or_else(|| all.iter().find(|interface| interface.name == *name))
    };
    let like = |pattern: &Regex| {
        let by_address = all
            .iter()
            .find(|interface| pattern.is_match(&interface.ip().to_string()));
        by_address.or_else(|| {
            all.iter()
                .find(|interface| pattern.is_match(&interface.name))
        })
    };
    let towards = |address| source_for(address).and_then(with_address);
    let found = rules.names.iter().find_map(named);
    let found = found.or_else(|| rules.patterns.iter().find_map(like));
    let found = found.or_else(|| rules.can_reach.and_then(towards));
    if let Some(found) = found {
        return Ok(found);
    }
    if rules.is_chosen() {
        return Err(InterfaceError::NoMatch);
    }
    let default = || {
        let somewhere = [
            IpAddr::from(Ipv4Addr::new(192, 0, 2, 1)),
            Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1).into(),
        ];
        // As in flanneld, its first address counts, whichever the route prefers.
        let found = somewhere.into_iter().find_map(towards)?;
        all.iter().find(|first| link_of(first) == link_of(found))
    };
    let found = rules.public.and_then(with_address).or_else(default);
    found.ok_or(InterfaceError::NoDefaultRoute)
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

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a panic is how a test fails")]
mod tests {
    use if_addrs::{IfOperStatus, Ifv4Addr};

    use super::*;

    fn interface(name: &str, ip: [u8; 4]) -> Interface {
        let addr = Ifv4Addr {
            ip: ip.into(),
            netmask: [255, 255, 255, 0].into(),
            prefixlen: 24,
            broadcast: None,
        };
        Interface {
            name: name.into(),
            addr: IfAddr::V4(addr),
            index: None,
            oper_status: IfOperStatus::Up,
        }
    }

    #[test]
    fn the_address_that_matched_comes_first() {
        let all = [
            interface("eth0", [10, 77, 0, 1]),
            interface("eth0", [10, 88, 0, 1]),
            interface("eth0:1", [10, 89, 0, 1]),
        ];
        for (name, first) in [
            ("eth0", "10.77.0.1/24"),
            ("10.88.0.1", "10.88.0.1/24"),
            ("10.89.0.1", "10.89.0.1/24"),
        ] {
            let rules = InterfaceRules {
                names: vec![name.into()],
                ..InterfaceRules::default()
            };
            let (link, addresses) = describe(&all, find_in(&rules, &all, |_| None).unwrap());
            assert_eq!(
                (link.as_str(), addresses[0].to_string(), addresses.len()),
                ("eth0", first.into(), 3)
            );
        }
    }

    #[test]
    fn rules_are_tried_in_flannels_order() {
        let all = [
            interface("eth0", [10, 0, 2, 15]),
            interface("eth1", [192, 0, 2, 9]),
            interface("wlan0", [198, 51, 100, 3]),
        ];
        // The default route leaves by eth0; 198.51.100.0/24 is behind wlan0.
        let source = |to: IpAddr| match to {
            IpAddr::V4(to) if to.octets()[0] == 198 => Some([198, 51, 100, 3].into()),
            IpAddr::V4(_) => Some([10, 0, 2, 15].into()),
            IpAddr::V6(_) => None,
        };
        let find = |rules: InterfaceRules| {
            find_in(&rules, &all, source)
                .map(|found| found.name.clone())
                .map_err(|error| error.to_string())
        };
        let patterns = |text: &str| vec![Regex::new(text).unwrap()];
        let names = |text: &str| vec!["eth7".into(), text.into()];
        let rules = InterfaceRules::default;
        let ip = |text: &str| Some(text.parse().unwrap());
        assert_eq!(find(rules()), Ok("eth0".into()));
        assert_eq!(
            find(InterfaceRules {
                names: names("eth1"),
                ..rules()
            }),
            Ok("eth1".into())
        );
        assert_eq!(
            find(InterfaceRules {
                names: names("192.0.2.9"),
                ..rules()
            }),
            Ok("eth1".into())
        );
        assert_eq!(
            find(InterfaceRules {
                patterns: patterns("^wl"),
                ..rules()
            }),
            Ok("wlan0".into())
        );
        assert_eq!(
            find(InterfaceRules {
                patterns: patterns(r"^192\.0"),
                ..rules()
            }),
            Ok("eth1".into())
        );
        assert_eq!(
            find(InterfaceRules {
                can_reach: ip("198.51.100.7"),
                ..rules()
            }),
            Ok("wlan0".into())
        );
        assert_eq!(
            find(InterfaceRules {
                public: ip("192.0.2.9"),
                ..rules()
            }),
            Ok("eth1".into())
        );
        assert_eq!(
            find(InterfaceRules {
                public: ip("203.0.113.1"),
                ..rules()
            }),
            Ok("eth0".into())
        );
        find(InterfaceRules {
            names: names("eth8"),
            ..rules()
        })
        .unwrap_err();
    }
}
