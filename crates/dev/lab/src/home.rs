//! Homes: hosts on a private network behind a router of their own.
//!
//! ```text
//!   h2 192.168.0.2 ─┬─ bridge h2-lan ── lan [h2-router] wan 198.18.1.12 ── bridge seg1
//!   h3 192.168.0.3 ─┘
//! ```
//!
//! A home is named after its first host, whose address the router takes. All homes use the same
//! private addresses, as real ones do.

use std::net::{Ipv4Addr, Ipv6Addr};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};

use crate::router::Router;
use crate::run::in_namespace;
use crate::state::AtHome;
use crate::underlay::{ROUTER, SWITCH, ip, make_namespace, plug, set_sysctl};
use crate::{Host, Lab, paths};

impl Lab {
    /// Moves the hosts to a private network behind one new router. Their [`Host::addr`] changes.
    pub fn put_behind(&mut self, kind: Router, hosts: &[&str]) -> Result<()> {
        let home = *hosts.first().context("a router needs a host")?;
        let public = self.state.address(home)?;
        let segment = self.state.segment(home)?;
        let mut state = self.state.clone();
        for (last, name) in (2..=u8::MAX).zip(hosts) {
            let host = state.hosts.get_mut(*name);
            let host = host.with_context(|| format!("lab {} has no host {name}", self.name()))?;
            ensure!(host.home.is_none(), "{name} is behind a router already");
            host.addr = public;
            host.home = Some(AtHome {
                name: home.to_owned(),
                addr: Ipv4Addr::new(192, 168, 0, last),
            });
        }
        self.state = state;

        let outer = self.netns(&format!("{home}-router"));
        make_router(&outer, kind)?;
        let mut inner = outer.clone();
        if kind == Router::Double {
            inner = self.netns(&format!("{home}-inner"));
            make_router(&inner, Router::PortKeeping)?;
            let link = format!("link add lan type veth peer wan netns {}", inner.display());
            ip(&outer, &link)?;
            ip(&outer, "addr add 100.64.0.1/24 dev lan\nlink set lan up")?;
            set_address(&inner, "wan", Ipv4Addr::new(100, 64, 0, 2))?;
        }
        let lan = self.state.bridge(home)?;
        let wan = format!("seg{segment}");
        let mut switch = format!("link add {lan} up type bridge mcast_snooping 0\n");
        plug(&mut switch, &format!("{home}-out"), &wan, "wan", &outer)?;
        plug(&mut switch, &format!("{home}-in"), &lan, "lan", &inner)?;
        for host in hosts {
            switch += &format!("link set {host} master {lan}\n");
            set_address(&self.netns(host), "eth0", self.host(host)?.addr)?;
            ip_v6(&self.netns(host), "route flush exact ::/0")?;
        }
        ip(&self.netns(SWITCH), &switch)?;
        ip(&inner, "addr add 192.168.0.1/24 dev lan\nlink set lan up")?;
        set_address(&outer, "wan", public)?;
        if kind == Router::Ipv6Only {
            self.add_public_ipv6()?;
            self.move_to_ipv6(&outer, public, hosts)?;
        }
        self.apply()
    }

    /// Returns the router that has the host's public address.
    pub fn router_of(&self, host: &str) -> Result<Host> {
        let home = self.state.home(host);
        let home = home.with_context(|| format!("{host} is behind no router"))?;
        let name = format!("{}-router", home.name);
        Ok(Host::new(self.name(), &name, self.state.address(host)?))
    }

    /// Gives the host's router another IPv4 address, which ends its mappings. The next call
    /// changes it back.
    pub fn change_public_address(&mut self, host: &str) -> Result<()> {
        let router = self.router_of(host)?;
        let new = Ipv4Addr::from_bits(router.addr.to_bits() ^ 0x80);
        set_address(&router.netns(), "wan", new)?;
        for host in self.state.hosts.values_mut() {
            if host.addr == router.addr {
                host.addr = new;
            }
        }
        self.apply()
    }

    /// Returns the address that a public host has once a router is [`Router::Ipv6Only`].
    pub fn ipv6_address(&self, host: &str) -> Result<Ipv6Addr> {
        self.state.address(host).map(to_ipv6)
    }

    fn add_public_ipv6(&self) -> Result<()> {
        let router = self.netns(ROUTER);
        set_sysctl(&router, "net/ipv6/conf/all/forwarding", "1")?;
        for segment in self.state.segments() {
            let address = to_ipv6(Ipv4Addr::new(198, 18, segment, 1));
            let add = format!("addr replace {address}/64 dev eth{segment} nodad");
            ip_v6(&router, &add)?;
        }
        for (host, _) in self.state.stations() {
            if self.state.home(host).is_none() {
                add_ipv6_address(&self.netns(host), "eth0", self.ipv6_address(host)?)?;
            }
        }
        Ok(())
    }

    fn move_to_ipv6(&self, router: &Path, public: Ipv4Addr, hosts: &[&str]) -> Result<()> {
        let subnet = 0x100 + u16::from(public.octets()[3]);
        let at_home = |last| Ipv6Addr::new(0x2001, 2, 0, subnet, 0, 0, 0, last);
        set_sysctl(router, "net/ipv6/conf/all/forwarding", "1")?;
        add_ipv6_address(router, "wan", to_ipv6(public))?;
        ip_v6(router, &format!("addr add {}/64 dev lan", at_home(1)))?;
        let route = format!("route add {}/64 via {}", at_home(0), to_ipv6(public));
        ip_v6(&self.netns(ROUTER), &route)?;
        for (last, host) in (2..).zip(hosts) {
            ip(&self.netns(host), "addr flush dev eth0 scope global")?;
            add_ipv6_address(&self.netns(host), "eth0", at_home(last))?;
        }
        Ok(())
    }

    fn netns(&self, name: &str) -> PathBuf {
        paths::netns(self.name(), name)
    }
}

fn make_router(netns: &Path, kind: Router) -> Result<()> {
    make_namespace(netns)?;
    set_sysctl(netns, "net/ipv4/ip_forward", "1")?;
    // Neighbours may remember the host that had the router's address.
    set_sysctl(netns, "net/ipv4/conf/all/arp_notify", "1")?;
    if kind == Router::Ipv6Only {
        set_sysctl(netns, "net/ipv6/conf/default/accept_dad", "0")?;
    }
    in_namespace(netns, &["nft", "-f", "-"], &kind.rules())
        .context("cannot add the rules of a router")?;
    if kind == Router::Forgetful {
        for timer in ["udp_timeout_stream", "tcp_timeout_established"] {
            set_sysctl(netns, &format!("net/netfilter/nf_conntrack_{timer}"), "30")?;
        }
    }
    Ok(())
}

/// Replaces a link's addresses. The gateway is the first address of the subnet.
fn set_address(netns: &Path, link: &str, address: Ipv4Addr) -> Result<()> {
    let gateway = Ipv4Addr::from_bits(address.to_bits() & !0xff | 1);
    let script = format!(
        "addr flush dev {link} scope global
         addr add {address}/24 dev {link}
         link set {link} up
         route replace default via {gateway}"
    );
    ip(netns, &script)
}

fn add_ipv6_address(netns: &Path, link: &str, address: Ipv6Addr) -> Result<()> {
    let gateway = Ipv6Addr::from_bits(address.to_bits() & !0xffff | 1);
    let add = format!("addr replace {address}/64 dev {link} nodad");
    ip_v6(netns, &format!("{add}\nroute replace ::/0 via {gateway}"))
}

/// Maps a public address into the IPv6 range for benchmarks (RFC 5180).
fn to_ipv6(address: Ipv4Addr) -> Ipv6Addr {
    let [_, _, segment, last] = address.octets().map(u16::from);
    Ipv6Addr::new(0x2001, 2, 0, segment, 0, 0, 0, last)
}

fn ip_v6(netns: &Path, script: &str) -> Result<()> {
    in_namespace(netns, &["ip", "-6", "-batch", "-"], script)
        .context("cannot set up IPv6 in the lab")
}
