//! The addresses that this node listens on, advertises and sends tunnelled packets from, chosen from the request and the
//! host's interfaces.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};

use engine_types::{Error, Result};
use serde::{Deserialize, Serialize};

pub const DEFAULT_PORT: u16 = 2377;

/// The addresses of a node in a swarm.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Addresses {
    pub listen: SocketAddr,
    /// Where other nodes reach this node. Behind NAT it is not an address of this host.
    pub advertise: SocketAddr,
    /// Where other nodes send tunnelled packets to. Behind NAT it is not an address of this host.
    pub data_path: IpAddr,
    /// This host's own address behind `data_path`.
    pub local: IpAddr,
    /// Whether the node has a single address, which the user has not given as a number.
    pub dynamic: bool,
}

/// The interfaces whose addresses a node follows. An address without one stays as it is.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Followed {
    pub listen: Option<String>,
    pub advertise: Option<String>,
    pub data_path: Option<String>,
    pub chosen_by: Chooser,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub enum Chooser {
    /// Docker and earlier releases do not store who chose the addresses.
    #[default]
    Unknown,
    User,
    Node,
}

impl Followed {
    /// Reads the flags. An empty flag follows the interface of the flag that it defaults to.
    fn new(listen: &str, advertise: &str, data_path: &str, listens_on_all: bool) -> Self {
        let name = |flag: &str, default: &Option<String>| match split_port(flag, 0) {
            Ok(("", _)) => default.clone(),
            Ok((host, _)) if host.parse::<IpAddr>().is_err() => Some(host.to_owned()),
            _ => None,
        };
        let is_open = listens_on_all && advertise.is_empty() && data_path.is_empty();
        let listen = name(listen, &None);
        let advertise = name(advertise, &listen);
        // This flag has no port, so `eth0:1` is a label.
        let data_path = match data_path {
            "" => advertise.clone(),
            text => text.parse::<IpAddr>().is_err().then(|| text.to_owned()),
        };
        Self {
            listen,
            advertise,
            data_path,
            chosen_by: if is_open {
                Chooser::Node
            } else {
                Chooser::User
            },
        }
    }
}

impl Addresses {
    /// Reads `--listen-addr`, `--advertise-addr` and `--data-path-addr`. Where they leave it open, `choose` picks one of this
    /// host's addresses.
    pub fn choose(
        listen_flag: &str,
        advertise_flag: &str,
        data_path_flag: &str,
        default_advertise: Option<&str>,
        choose: impl Fn(&[Interface]) -> Result<IpAddr>,
    ) -> Result<(Self, Followed)> {
        let interfaces = interfaces()?;
        let listen = listen(listen_flag, &interfaces)?;
        let chosen = match advertise_flag.is_empty() {
            true => default_advertise.unwrap_or_default(),
            false => advertise_flag,
        };
        let is_address =
            split_port(chosen, 0).is_ok_and(|(host, _)| host.parse::<IpAddr>().is_ok());
        let dynamic = !is_address && listen.ip().is_unspecified() && data_path_flag.is_empty();
        let advertise = advertise(
            advertise_flag,
            listen,
            default_advertise,
            &interfaces,
            &choose,
        )?;
        let listen = match_family(listen, advertise.ip());
        let data_path = if data_path_flag.is_empty() {
            advertise.ip()
        } else {
            data_path(data_path_flag, &interfaces)?
        };
        let listens_on_all = listen.ip().is_unspecified();
        let followed = Followed::new(listen_flag, chosen, data_path_flag, listens_on_all);
        let addresses = Self {
            listen,
            advertise,
            data_path,
            local: local_address(data_path, listen.ip(), &interfaces, choose)?,
            dynamic,
        };
        Ok((addresses, followed))
    }
}

/// An address of an interface that is up.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Interface {
    pub name: String,
    pub ip: IpAddr,
    /// The interface is hardware, or stands for it: a bond, a VLAN, or a bridge with the default route.
    pub is_card: bool,
}

/// Splits `10.0.0.1`, `10.0.0.1:2377`, `eth0`, `eth0:2377`, `[fe80::1]:2377` or `:2377` into host and port.
pub fn split_port(text: &str, default_port: u16) -> Result<(&str, u16)> {
    let (host, port) = host_port::split_typed(text).map_err(|_| {
        Error::invalid(format!(
            "invalid address \"{text}\": must be an IP address or interface name with an optional port"
        ))
    })?;
    Ok((host, port.unwrap_or(default_port)))
}

/// Reads `--listen-addr`: an address or an interface. Empty means all addresses.
fn listen(text: &str, interfaces: &[Interface]) -> Result<SocketAddr> {
    let bad = || {
        Error::invalid(
            "listen address must be an IP address or network interface (with optional port number)",
        )
    };
    let (host, port) = split_port(text, DEFAULT_PORT).map_err(|_| bad())?;
    if host.is_empty() {
        return Ok(SocketAddr::from(([0, 0, 0, 0], port)));
    }
    let ip = resolve(host, interfaces).ok_or_else(bad)?;
    Ok(SocketAddr::new(ip, port))
}

/// Takes `--advertise-addr`, else the daemon's default, else the listen address, else what `choose` finds.
fn advertise(
    text: &str,
    listen: SocketAddr,
    default: Option<&str>,
    interfaces: &[Interface],
    choose: impl Fn(&[Interface]) -> Result<IpAddr>,
) -> Result<SocketAddr> {
    let text = if text.is_empty() {
        default.unwrap_or_default()
    } else {
        text
    };
    if !text.is_empty() {
        let bad = || {
            Error::invalid(
                "advertise address must be a non-zero IP address or network interface (with optional port number)",
            )
        };
        let (host, port) = split_port(text, listen.port()).map_err(|_| bad())?;
        let ip = resolve(host, interfaces).filter(|ip| !ip.is_unspecified());
        return Ok(SocketAddr::new(ip.ok_or_else(bad)?, port));
    }
    if !listen.ip().is_unspecified() {
        return Ok(listen);
    }
    Ok(SocketAddr::new(choose(interfaces)?, listen.port()))
}

/// Returns this host's own address behind `public`, which may belong to a router (NAT, an elastic IP).
fn local_address(
    public: IpAddr,
    listen: IpAddr,
    interfaces: &[Interface],
    choose: impl Fn(&[Interface]) -> Result<IpAddr>,
) -> Result<IpAddr> {
    if interfaces.iter().any(|i| i.ip == public) {
        return Ok(public);
    }
    if !listen.is_unspecified() {
        return Ok(listen);
    }
    choose(interfaces).map_err(|_| {
        Error::invalid(
            "must specify a listening address because the address to advertise is not recognized as a system address, and a system's IP address to use could not be uniquely identified",
        )
    })
}

/// Returns the source address that this host would use to reach `remote`. Sends nothing.
pub fn source_address(remote: &str) -> Result<IpAddr> {
    let source = |any: &str| {
        let socket = UdpSocket::bind(any).ok()?;
        socket.connect(remote).ok()?;
        Some(socket.local_addr().ok()?.ip())
    };
    let found = source("0.0.0.0:0").or_else(|| source("[::]:0"));
    found.ok_or_else(|| {
        Error::system(format!(
            "could not find local IP address: no route to {remote}"
        ))
    })
}

/// Turns `0.0.0.0` into `[::]`, which accepts both families, if other nodes reach this node by IPv6.
fn match_family(listen: SocketAddr, advertise: IpAddr) -> SocketAddr {
    match listen.ip().is_unspecified() && advertise.is_ipv6() {
        true => SocketAddr::from(([0u16; 8], listen.port())),
        false => listen,
    }
}

/// Returns the address by which programs on this host reach a socket that listens on `listen`.
pub fn loopback_if_unspecified(listen: SocketAddr) -> SocketAddr {
    let ip = match listen.ip() {
        IpAddr::V4(ip) if ip.is_unspecified() => Ipv4Addr::LOCALHOST.into(),
        IpAddr::V6(ip) if ip.is_unspecified() => Ipv6Addr::LOCALHOST.into(),
        ip => ip,
    };
    SocketAddr::new(ip, listen.port())
}

/// Reads `--data-path-addr`: an address or an interface, without a port.
fn data_path(text: &str, interfaces: &[Interface]) -> Result<IpAddr> {
    let ip = resolve(text, interfaces).filter(|ip| !ip.is_unspecified());
    ip.ok_or_else(|| {
        Error::invalid(
            "data path address must be a non-zero IP address or network interface (without a port number)",
        )
    })
}

/// Reads an address or the name of an interface, whose IPv4 address is preferred.
fn resolve(host: &str, interfaces: &[Interface]) -> Option<IpAddr> {
    let addresses = || interfaces.iter().filter(|i| i.name == host).map(|i| i.ip);
    host.parse()
        .ok()
        .or_else(|| addresses().find(IpAddr::is_ipv4))
        .or_else(|| addresses().next())
}

/// Returns the host's address if it has only one. Loopback, link-local addresses and Docker's bridges do not count. Nor do
/// other virtual links, such as a VPN's, if a network card has an address.
pub fn only_address(interfaces: &[Interface]) -> Result<IpAddr> {
    let is_bridge =
        |name: &str| name == "docker0" || name == "docker_gwbridge" || name.starts_with("br-");
    let usable =
        |i: &&Interface| !i.ip.is_loopback() && !is_bridge(&i.name) && !is_link_local(i.ip);
    let of_family = |v4: bool| {
        let mut all = Vec::from_iter(interfaces.iter().filter(usable));
        all.retain(|i| i.ip.is_ipv4() == v4);
        if all.iter().any(|i| i.is_card) {
            all.retain(|i| i.is_card);
        }
        all
    };
    let mut found = of_family(true);
    if found.is_empty() {
        found = of_family(false);
    }
    match found.as_slice() {
        [] => Err(Error::invalid("could not find the system's IP address")),
        [one] => Ok(one.ip),
        [a, b, ..] if a.name == b.name => Err(Error::invalid(format!(
            "could not choose an IP address to advertise since this system has multiple addresses on interface {} ({} and {})",
            a.name, a.ip, b.ip
        ))),
        [a, b, ..] => Err(Error::invalid(format!(
            "could not choose an IP address to advertise since this system has multiple addresses on different interfaces ({} on {} and {} on {})",
            a.ip, a.name, b.ip, b.name
        ))),
    }
}

pub fn is_link_local(ip: IpAddr) -> bool {
    match ip {
        IpAddr::V4(ip) => ip.is_link_local(),
        IpAddr::V6(ip) => ip.is_unicast_link_local(),
    }
}

/// Returns the addresses of all interfaces.
pub fn interfaces() -> Result<Vec<Interface>> {
    let failed = |e| Error::system(format!("cannot list this host's addresses: {e}"));
    let all = if_addrs::get_if_addrs().map_err(failed)?;
    let mut cards = netstate::host_interfaces().map_err(failed)?;
    let uplinks = netstate::default_route_links(&cards, false).map_err(failed)?;
    cards.retain(|link| match link.kind.as_str() {
        "" | "bond" | "team" | "vlan" => link.is_up,
        "bridge" => uplinks.contains(&link.name),
        _ => false,
    });
    Ok(all
        .into_iter()
        .map(|i| Interface {
            ip: i.ip(),
            is_card: cards.iter().any(|card| Some(card.index) == i.index),
            name: i.name,
        })
        .collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn host(rows: &[(&str, &str)]) -> Vec<Interface> {
        rows.iter()
            .map(|(name, ip)| Interface {
                name: (*name).into(),
                ip: ip.parse().unwrap(),
                is_card: name.starts_with("eth"),
            })
            .collect()
    }

    #[test]
    fn listen_address_is_read_in_every_form() {
        let host = host(&[("eth0", "10.1.0.1"), ("eth0", "fd00::1")]);
        let check = |text, want: &str| {
            assert_eq!(
                listen(text, &host).unwrap(),
                want.parse::<SocketAddr>().unwrap(),
                "{text}"
            )
        };
        check("0.0.0.0:2377", "0.0.0.0:2377");
        check("eth0", "10.1.0.1:2377");
        check("eth0:99", "10.1.0.1:99");
        check("10.1.0.1", "10.1.0.1:2377");
        check("[fd00::1]:99", "[fd00::1]:99");
        check("fd00::1", "[fd00::1]:2377");
        check(":99", "0.0.0.0:99");
        assert_eq!(
            listen("nope", &host).unwrap_err().message,
            "listen address must be an IP address or network interface (with optional port number)"
        );
        assert!(listen("10.1.0.1:high", &host).is_err());
    }

    #[test]
    fn unspecified_address_accepts_ipv6_if_the_node_advertises_it() {
        let any: SocketAddr = "0.0.0.0:99".parse().unwrap();
        let one: SocketAddr = "10.1.0.1:99".parse().unwrap();
        let six: IpAddr = "fd00::1".parse().unwrap();
        assert_eq!(match_family(any, six), "[::]:99".parse().unwrap());
        assert_eq!(match_family(any, one.ip()), any);
        assert_eq!(match_family(one, six), one);
    }

    #[test]
    fn advertised_address_is_chosen_only_if_there_is_just_one() {
        let any = "0.0.0.0:2377".parse().unwrap();
        let one = host(&[
            ("lo", "127.0.0.1"),
            ("eth0", "10.1.0.1"),
            ("docker0", "172.17.0.1"),
        ]);
        let advertise = |text: &str, listen, default, host: &[Interface]| {
            advertise(text, listen, default, host, only_address)
        };
        assert_eq!(
            advertise("", any, None, &one).unwrap(),
            "10.1.0.1:2377".parse().unwrap()
        );
        let two = host(&[("eth0", "10.1.0.1"), ("eth1", "10.2.0.1")]);
        assert_eq!(
            advertise("", any, None, &two).unwrap_err().message,
            "could not choose an IP address to advertise since this system has multiple addresses on different interfaces (10.1.0.1 on eth0 and 10.2.0.1 on eth1)"
        );
        assert_eq!(
            advertise("eth1", any, None, &two).unwrap(),
            "10.2.0.1:2377".parse().unwrap()
        );
        assert_eq!(
            advertise("", any, Some("eth0"), &two).unwrap(),
            "10.1.0.1:2377".parse().unwrap()
        );
        assert_eq!(
            advertise("0.0.0.0", any, None, &two).unwrap_err().message,
            "advertise address must be a non-zero IP address or network interface (with optional port number)"
        );
        assert_eq!(
            advertise("", any, None, &[]).unwrap_err().message,
            "could not find the system's IP address"
        );
    }

    #[test]
    fn a_card_is_chosen_before_virtual_links() {
        let chosen = |rows| only_address(&host(rows)).ok().map(|ip| ip.to_string());
        let (card, vpn) = (("eth0", "10.1.0.1"), ("wg0", "10.2.0.1"));
        let beside_others = [vpn, ("virbr0", "192.168.122.1"), card];
        assert_eq!(chosen(&beside_others).unwrap(), card.1);
        let without_card = [vpn];
        assert_eq!(chosen(&without_card).unwrap(), vpn.1);
        let two_cards = [card, vpn, ("eth1", "10.3.0.1")];
        assert_eq!(chosen(&two_cards), None);
    }

    #[test]
    fn local_address_is_found_behind_nat() {
        let two = host(&[("eth0", "10.1.0.1"), ("eth1", "10.2.0.1")]);
        let check = |public: &str, listen: &str, interfaces: &[Interface], want: Option<&str>| {
            let (public, listen) = (public.parse().unwrap(), listen.parse().unwrap());
            let found = local_address(public, listen, interfaces, only_address).ok();
            assert_eq!(found.map(|ip| ip.to_string()).as_deref(), want, "{public}");
        };
        check("10.2.0.1", "0.0.0.0", &two, Some("10.2.0.1"));
        check("192.0.2.1", "0.0.0.0", &two[..1], Some("10.1.0.1"));
        check("192.0.2.1", "10.2.0.1", &two, Some("10.2.0.1"));
        check("192.0.2.1", "0.0.0.0", &two, None);
        assert_eq!(
            source_address("127.0.0.1:1").unwrap().to_string(),
            "127.0.0.1"
        );
    }
}
