//! Rows as one line of text in the syntax of `ip`, `bridge` and `sysctl`, for errors, drift reports and snapshots.

use std::fmt::{self, Display, Formatter};

use ipnet::IpNet;

use super::{BalancePolicy, Link, LinkKind, Ns, Route, Row};

impl Display for Ns {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match self {
            Ns::Host => f.write_str("host"),
            Ns::Named(name) => f.write_str(name),
        }
    }
}

/// The suffix ` netns NAME`; empty for the host's namespace.
pub(crate) struct In<'a>(pub &'a Ns);

impl Display for In<'_> {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match self.0 {
            Ns::Host => Ok(()),
            Ns::Named(name) => write!(f, " netns {name}"),
        }
    }
}

impl Display for Row {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match self {
            Row::Netns(ns) => write!(f, "netns {ns}"),
            Row::SelfManaged(ns) => write!(f, "self-managed netns {ns}"),
            Row::ReceiveAgain => {
                f.write_str("eBPF program on lo that returns packets to their link")
            }
            Row::Link(link) => Display::fmt(link, f),
            Row::Address { ns, link, address } => {
                write!(f, "address {address} dev {link}{}", In(ns))
            }
            Row::Route(route) => Display::fmt(route, f),
            Row::Nexthop(n) => {
                write!(
                    f,
                    "nexthop {} via {} dev {}{}",
                    n.id,
                    n.via,
                    n.link,
                    In(&n.ns)
                )
            }
            Row::NexthopGroup(n) => {
                let members: Vec<String> = n.members.iter().map(u32::to_string).collect();
                write!(
                    f,
                    "nexthop {} group {}{}",
                    n.id,
                    members.join("/"),
                    In(&n.ns)
                )
            }
            Row::MultipathRoute { ns, dst, group, .. } => {
                write!(f, "route {dst} nhid {group}{}", In(ns))
            }
            Row::LocalRoute { ns, link, ip } => write!(f, "route local {ip} dev {link}{}", In(ns)),
            Row::Unreachable { ns, dst, blackhole } => {
                let kind = if *blackhole {
                    "blackhole"
                } else {
                    "unreachable"
                };
                write!(f, "route {kind} {dst}{}", In(ns))
            }
            Row::RouteLocalnet { ns, link } => {
                write!(f, "route_localnet with filter dev {link}{}", In(ns))
            }
            Row::FwmarkRule {
                ns,
                v6,
                mark,
                mask,
                table,
            } => write!(
                f,
                "rule{} fwmark {mark:#x}/{mask:#x} lookup {table}{}",
                if *v6 { " -6" } else { "" },
                In(ns)
            ),
            Row::ServiceClients {
                ns,
                subnet,
                network,
            } => write!(f, "service clients {subnet} of network {network}{}", In(ns)),
            Row::Service {
                network,
                address,
                backends,
                policy,
            } => {
                let backends: Vec<String> = backends.iter().map(|b| b.to_string()).collect();
                let backends = backends.join(" ");
                let policy = match policy {
                    BalancePolicy::Random => "",
                    BalancePolicy::Sticky => " sticky",
                    BalancePolicy::LeastConnections => " least connections",
                };
                write!(
                    f,
                    "service {address} of network {network} backends {backends}{policy}"
                )
            }
            Row::FastPath {
                ns,
                vxlan,
                crossing,
                ..
            } => write!(f, "fast path of dev {vxlan} through {crossing}{}", In(ns)),
            Row::PolicyFilter(filter) => write!(f, "{filter}"),
            Row::Neighbour { ns, link, ip, mac } => {
                write!(f, "neighbour {ip} lladdr {mac} dev {link}{}", In(ns))
            }
            Row::Fdb { ns, link, mac, dst } => {
                write!(f, "fdb {mac} dev {link} dst {dst}{}", In(ns))
            }
            Row::WireGuard(w) => {
                write!(
                    f,
                    "wireguard {} listen-port {}{}",
                    w.link,
                    w.port,
                    In(&w.ns)
                )
            }
            Row::WireGuardPeer(peer) => {
                let allowed: Vec<String> = peer.allowed.iter().map(IpNet::to_string).collect();
                let allowed = allowed.join(",");
                let (link, endpoint) = (&peer.link, peer.endpoint);
                write!(
                    f,
                    "wireguard {link} peer endpoint {endpoint} allowed-ips {allowed}{}",
                    In(&peer.ns)
                )
            }
            Row::EspKey(key) => {
                let (from, to, spi) = (key.from, key.to, key.spi);
                write!(f, "esp key {spi:#010x} from {from} to {to}{}", In(&key.ns))
            }
            Row::EspPolicy(policy) => {
                write!(f, "esp from {} to {}", policy.from, policy.to)?;
                if let Some(spi) = policy.spi {
                    write!(f, " with key {spi:#010x}")?;
                }
                In(&policy.ns).fmt(f)
            }
            Row::Sysctl { ns, key, value } => write!(f, "sysctl {key}={value}{}", In(ns)),
            Row::NftTable(table) => Display::fmt(table, f),
            Row::NftChain(chain) => Display::fmt(chain, f),
            Row::NftSet(set) => Display::fmt(set, f),
            Row::NftElement(element) => Display::fmt(element, f),
            Row::NftRule(rule) => Display::fmt(rule, f),
        }
    }
}

impl Display for Link {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        write!(f, "link {}", self.name)?;
        match &self.kind {
            LinkKind::Bridge => f.write_str(" type bridge")?,
            LinkKind::Tun => f.write_str(" type tun")?,
            LinkKind::Xfrm { .. } => f.write_str(" type xfrm")?,
            LinkKind::Veth { peer } => {
                write!(f, " type veth peer {}{}", peer.name, In(&peer.ns))?;
                if let Some(mac) = peer.mac {
                    write!(f, " address {mac}")?;
                }
            }
            LinkKind::VethUnmanagedPeer { peer, mac } => {
                write!(f, " type veth unmanaged peer {peer}")?;
                if let Some(mac) = mac {
                    write!(f, " address {mac}")?;
                }
            }
            LinkKind::MovedFromHost { from } => write!(f, " moved from host link {from}")?,
            LinkKind::Vxlan {
                vni,
                port,
                local,
                socket_ns,
                mode,
            } => {
                write!(f, " type vxlan id {vni} dstport {port}")?;
                if let Some(local) = local {
                    write!(f, " local {local}")?;
                }
                if let super::VxlanMode::Routed { learning, gbp, .. } = *mode {
                    f.write_str(if learning { " learning" } else { "" })?;
                    f.write_str(if gbp { " gbp" } else { "" })?;
                }
                if *socket_ns != self.ns {
                    write!(f, " socket netns {socket_ns}")?;
                }
            }
            LinkKind::Ipip { local } => write!(f, " type ipip local {local}")?,
            LinkKind::WireGuard => f.write_str(" type wireguard")?,
            LinkKind::Vlan { parent, id } => write!(f, " link {parent} type vlan id {id}")?,
            LinkKind::Macvlan { parent, mode } => {
                write!(f, " link {}{}", parent.name, In(&parent.ns))?;
                write!(f, " type macvlan mode {}", mode.name())?;
            }
            LinkKind::Ipvlan { parent, mode, flag } => {
                write!(f, " link {}{}", parent.name, In(&parent.ns))?;
                write!(f, " type ipvlan mode {} {}", mode.name(), flag.name())?;
            }
        }
        if let Some(mac) = self.mac {
            write!(f, " address {mac}")?;
        }
        if let Some(mtu) = self.mtu {
            write!(f, " mtu {mtu}")?;
        }
        if let Some(master) = &self.master {
            write!(f, " master {master}")?;
        }
        for (on, text) in [
            (self.port.hairpin, " hairpin on"),
            (self.port.isolated, " isolated on"),
            (self.port.proxy_arp, " proxy_arp on"),
            (self.port.no_learning, " learning off"),
            (self.port.no_flood, " flood off"),
        ] {
            f.write_str(if on { text } else { "" })?;
        }
        In(&self.ns).fmt(f)
    }
}

impl Display for Route {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        write!(f, "route {}", self.dst)?;
        if let Some(via) = self.via {
            write!(f, " via {via}")?;
        }
        write!(f, " dev {}", self.link)?;
        if self.onlink {
            f.write_str(" onlink")?;
        }
        if let Some(table) = self.table {
            write!(f, " table {table}")?;
        }
        In(&self.ns).fmt(f)
    }
}
