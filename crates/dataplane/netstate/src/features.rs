//! Asks the kernel what it supports, without changing the host. Version numbers would mislead,
//! because distributions backport features and leave out modules.

use std::io;
use std::net::Ipv4Addr;

use rustix::io::Errno;

use crate::bpf::FastPath;
use crate::netlink::{Protocol, Socket};
use crate::netns::within_new;
use crate::nftables::probe::Probe;
use crate::nftables::read::host_tables;
use crate::row::nft::{Distribution, Family, Field, Statement};
use crate::rtnetlink::{link, nexthop};
use crate::sysctl;

/// A feature that some kernels lack, or forbid in a user namespace.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Feature {
    /// NAT and conntrack in nftables.
    Nat,
    /// `fib` in nftables. `has_fallback` says whether iptables' `addrtype` can take its place.
    Fib {
        v6: bool,
        has_fallback: bool,
    },
    /// `numgen` in nftables.
    Numgen,
    /// `jhash` in nftables.
    Hash,
    PayloadWrites,
    /// `dup` in nftables.
    Dup,
    ConntrackZones,
    EgressChains,
    BridgeChains,
    ResilientNexthops,
    NetnsCookie,
    TcpMigrateReq,
    Ebpf,
}

/// Tries each feature in a new network namespace, and returns those that fail.
pub fn missing_features() -> io::Result<Vec<Feature>> {
    within_new(|| {
        let mut socket = Socket::open(Protocol::Route)?;
        let has_buckets = socket.dump(nexthop::dump_buckets()).is_ok();
        let can_migrate = sysctl::read("net/ipv4/tcp_migrate_req").is_ok();
        let mut tried = vec![
            (Feature::ResilientNexthops, has_buckets),
            (Feature::NetnsCookie, socket.netns_cookie().is_ok()),
            (Feature::TcpMigrateReq, can_migrate),
            (Feature::Ebpf, FastPath::probe().is_ok()),
        ];
        // `missing_modules` reports a kernel without nftables.
        if host_tables().is_ok() {
            tried.extend(try_nftables(&mut Socket::open(Protocol::Netfilter)?));
        }
        tried.retain(|(_, works)| !works);
        Ok(tried.into_iter().map(|(feature, _)| feature).collect())
    })
}

/// Returns features of nftables, and whether each works.
fn try_nftables(socket: &mut Socket) -> Vec<(Feature, bool)> {
    let mut probe = Probe {
        socket,
        mark: "pontoon",
    };
    let dnat = Statement::Dnat {
        to: Ipv4Addr::LOCALHOST.into(),
        port: None,
    };
    let nat = [dnat, Statement::Masquerade, Statement::CtStatusDnat];
    if !nat.into_iter().all(|s| probe.has_statement(Family::Ip, s)) {
        return vec![(Feature::Nat, false)];
    }
    let unsupported = probe.unsupported();
    let random = Distribution::Random;
    let hash = Distribution::Hash(Field::IpSaddr);
    let mut tried = vec![
        (Feature::Numgen, probe.has_distribution(random)),
        (Feature::Hash, probe.has_distribution(hash)),
        (Feature::PayloadWrites, !unsupported.payload_writes),
        (Feature::Dup, !unsupported.dup[0]),
        (Feature::ConntrackZones, !unsupported.zones),
        (Feature::EgressChains, probe.has_egress_chains()),
        (Feature::BridgeChains, probe.has_bridge_chains()),
    ];
    for (v6, family) in [(false, Family::Ip), (true, Family::Ip6)] {
        if unsupported.fib[usize::from(v6)] {
            let has_fallback = probe.has_statement(family, Statement::AddrtypeLocal);
            tried.push((Feature::Fib { v6, has_fallback }, false));
        }
    }
    tried
}

/// The kernel modules that networks need and this kernel lacks.
pub fn missing_modules() -> Vec<&'static str> {
    let is_missing = |kind: &&str| {
        let answer =
            Socket::open(Protocol::Route).map(|mut socket| socket.request(link::probe(kind)));
        matches!(answer, Ok(Err(nack)) if nack.errno == Errno::OPNOTSUPP)
    };
    let links = ["bridge", "veth", "vxlan"].into_iter().filter(is_missing);
    links
        .chain(host_tables().is_err().then_some("nf_tables"))
        .collect()
}
