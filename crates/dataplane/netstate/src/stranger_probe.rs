//! Asks the host's IPv4 firewall whether it admits a client that has no IPv4 packets.
//!
//! A probe is the first packet of a connection from [`RELAYED_CLIENTS`]. [`Row::ReceiveAgain`](crate::Row::ReceiveAgain) lets it
//! arrive on an uplink, so it meets the same rules as a stranger's packet, whichever program has written them. A rule of ours behind
//! those notes it in a set, and drops it.

use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::os::fd::OwnedFd;

use etherparse::PacketBuilder;
use ipnet::Ipv4Net;
use rustix::io::Errno;

use crate::bpf::receive_again::PROBE_MARK;
use crate::frame::{packet_socket, send};
use crate::host_interfaces::{default_route_links, host_interfaces};
use crate::netlink::{Protocol, Socket};
use crate::nftables::read;
use crate::route_lookup::route_to;
use crate::row::Ns;
use crate::row::nft::{Family, Table, Value};
use crate::rtnetlink::address;
use crate::socket::set_option;

/// The addresses at which containers see relayed IPv6 clients. They are not private ones, which policies and applications tend to trust.
pub const RELAYED_CLIENTS: Ipv4Net = Ipv4Net::new_assert(Ipv4Addr::new(240, 6, 0, 1), 16);

const TCP: u8 = 6;
const UDP: u8 = 17;
const IPV4: u16 = 0x0800;
const WINDOW: u16 = 64_240;

/// The rules that a probe is sent through.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProbedHook {
    Input,
    Forward,
}

impl ProbedHook {
    /// Returns the TTL by which our rules tell the two kinds of probes apart.
    pub fn ttl(self) -> u8 {
        match self {
            Self::Input => 64,
            Self::Forward => 60,
        }
    }

    /// Names the set in the table `ip pontoon` that has the source address, protocol and source port of the probes that have passed.
    pub fn set(self) -> &'static str {
        match self {
            Self::Input => "passed_input",
            Self::Forward => "passed_forward",
        }
    }
}

#[derive(Clone, Copy, Debug)]
pub struct StrangerProbe {
    pub client: Ipv4Addr,
    pub is_udp: bool,
    /// The published port.
    pub port: u16,
    pub hook: ProbedHook,
}

impl StrangerProbe {
    /// Unlike the destination port, it stays the same through DNAT.
    fn source_port(&self) -> u16 {
        !self.port
    }
}

/// A link of the host, and its first IPv4 address.
#[derive(Clone, Copy, Debug)]
pub struct Uplink {
    index: u32,
    pub address: Ipv4Addr,
}

/// Sends probes in the network namespace in which it was opened.
pub struct Prober {
    packets: OwnedFd,
    netfilter: Socket,
}

impl Prober {
    pub fn open() -> io::Result<Self> {
        let packets = packet_socket()?;
        set_option(
            &packets,
            libc::SOL_SOCKET,
            libc::SO_MARK,
            PROBE_MARK.cast_signed(),
        )?;
        Ok(Self {
            packets,
            netfilter: Socket::open(Protocol::Netfilter)?,
        })
    }

    /// Returns the link by which a client at `peer` would come if it had IPv4. That is its own link, unless this has no IPv4 address or
    /// would drop a stranger as spoofed. Otherwise it is the link of the default route.
    pub fn uplink(&self, peer: Option<IpAddr>) -> io::Result<Option<Uplink>> {
        let route = peer.map(route_to).transpose()?.flatten();
        if let Some(link) = route.and_then(|route| route.link)
            && !has_strict_rp_filter(&link)
            && let Some(uplink) = self.with_address(&link)?
        {
            return Ok(Some(uplink));
        }
        let Some(route) = route_to(RELAYED_CLIENTS.addr().into())? else {
            return Ok(None);
        };
        let link = match route.link {
            // The route has several next hops.
            None => default_route_links(&host_interfaces()?, false)?
                .into_iter()
                .next(),
            link => link,
        };
        link.map_or(Ok(None), |link| self.with_address(&link))
    }

    fn with_address(&self, link: &str) -> io::Result<Option<Uplink>> {
        let index = rustix::net::netdevice::name_to_index(&self.packets, link)?;
        let addresses = Socket::open(Protocol::Route)?.dump(address::dump());
        for (_, body) in addresses.map_err(|nack| nack.errno)? {
            if let Some((prefix, on)) = address::prefix_and_link(&body)
                && let IpAddr::V4(address) = prefix.addr()
                && on == index
            {
                return Ok(Some(Uplink { index, address }));
            }
        }
        Ok(None)
    }

    pub fn send(&self, probe: &StrangerProbe, uplink: Uplink) -> io::Result<()> {
        let from = probe.client.octets();
        let to = uplink.address.octets();
        let ip = PacketBuilder::ethernet2([0; 6], [0; 6]).ipv4(from, to, probe.hook.ttl());
        let mut frame = Vec::new();
        let written = if probe.is_udp {
            let udp = ip.udp(probe.source_port(), probe.port);
            udp.write(&mut frame, &[])
        } else {
            let tcp = ip.tcp(probe.source_port(), probe.port, 1, WINDOW);
            tcp.syn().write(&mut frame, &[])
        };
        written.map_err(io::Error::other)?;
        let link = uplink.index.cast_signed();
        set_option(&self.packets, libc::SOL_SOCKET, libc::SO_PRIORITY, link)?;
        send(&self.packets, "lo", IPV4, &frame)
    }

    /// Whether such a probe has passed within the last second. As a rule, that is decided when [`Self::send`] returns.
    pub fn has_passed(&mut self, probe: &StrangerProbe) -> io::Result<bool> {
        let table = Table {
            ns: Ns::Host,
            family: Family::Ip,
            name: "pontoon".into(),
        };
        let key = [
            Value::Ip(probe.client.into()),
            Value::Protocol(if probe.is_udp { UDP } else { TCP }),
            Value::Port(probe.source_port()),
        ];
        let request = read::element_request(&table, probe.hook.set(), &key);
        match self.netfilter.request(request) {
            Ok(_) => Ok(true),
            Err(nack) if nack.errno == Errno::NOENT => Ok(false),
            Err(nack) => Err(nack.errno.into()),
        }
    }
}

/// The kernel takes the larger of the two values.
fn has_strict_rp_filter(link: &str) -> bool {
    let read = |name| crate::sysctl::read(&format!("net/ipv4/conf/{name}/rp_filter")).ok();
    read("all")
        .max(read(link))
        .is_some_and(|value| value == "1")
}
