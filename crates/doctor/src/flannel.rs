//! Checks the network of `pontoon subnet`: its leases, this host's forwarding, and the tunnels to
//! the other hosts.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::Path;

use engine_types::pontoon::Drift;
use flannel::Status;
use netstate::iptables;
use subprocess::firewall::Iptables;

use crate::iptables::{filter_rules, report_unreadable};
use crate::nodes::path_mtus;
use crate::report::Report;
use crate::requests::get;

/// So many other hosts are pinged, and so many findings of one kind are shown.
const PINGED: usize = 100;
const SHOWN: usize = 10;

/// Decides by the name, because a request would make systemd start a daemon that is stopped.
pub fn is_socket_of_agent(host: &str) -> bool {
    let socket = host.strip_prefix("unix://").map(Path::new);
    let is_subnet_file =
        |file| disk::read_text(file).is_ok_and(|text| text.starts_with("FLANNEL_"));
    socket.is_some_and(|socket| {
        socket.ends_with("subnet.sock") || is_subnet_file(socket.with_extension("env"))
    })
}

pub async fn check(report: &mut Report, agent: &str) {
    let status: Status = match get(agent, "/pontoon/subnet").await {
        Ok(status) => status,
        Err(error) => {
            return report.problem(
                "subnet",
                format!("{error:#}"),
                "see the log of pontoon subnet",
            );
        }
    };
    if let Some(reason) = &status.waiting {
        report.problem(
            "subnet",
            reason,
            "fix that; the agent keeps trying, and its routes stay meanwhile",
        );
    }
    if let Some(fault) = &status.fault {
        report.problem(
            "subnet",
            fault,
            "check this host's firewall and routing rules; /readyz fails meanwhile",
        );
    }
    if status.subnets.is_empty() {
        return report.problem(
            "subnet",
            "this host has no subnet yet",
            "see the log of pontoon subnet",
        );
    }
    let drift = api_client::optional(get::<Drift>(agent, "/pontoon/drift").await);
    if let Some(drift) = report.known("subnet", "the kernel's state", drift) {
        for difference in drift.differences.iter().take(SHOWN) {
            report.problem(
                "subnet",
                &difference.text,
                "see pontoon drift, and the log of pontoon subnet",
            );
        }
    }
    bridge(report, &status);
    let subnets = Vec::from_iter(status.subnets.iter().map(ToString::to_string)).join(" and ");
    report.otherwise_ok(
        "subnet",
        format!("this host has {subnets}, with backend {}", status.backend),
    );
    forwarding(report, &status);
    peers(report, &status).await;
}

/// Checks the bridge of the CNI plugin, whose pods are cut off if it has the address of a former
/// subnet.
fn bridge(report: &mut Report, status: &Status) {
    let addresses = if_addrs::get_if_addrs().unwrap_or_default();
    let on_bridge = Vec::from_iter(
        addresses
            .iter()
            .filter(|link| link.name == "cni0" && !link.is_link_local())
            .map(|link| link.ip()),
    );
    let filters = std::fs::read_to_string("/proc/sys/net/bridge/bridge-nf-call-iptables");
    if !on_bridge.is_empty() && !filters.is_ok_and(|value| value.trim() == "1") {
        let advice = "modprobe br_netfilter, and set net.bridge.bridge-nf-call-iptables to 1";
        report.warning("subnet", "the bridge cni0 bypasses the firewall: pods cannot reach a service whose pod is on their node", advice);
    }
    let is_own = |ip: &IpAddr| status.subnets.iter().any(|subnet| subnet.contains(ip));
    if let Some(ip) = on_bridge.first()
        && !on_bridge.iter().any(is_own)
    {
        let advice = "if it is this network's bridge, replace this node's pods: the first new one corrects it";
        report.warning(
            "subnet",
            format!("the bridge cni0 has {ip}, which is not in this host's subnet"),
            advice,
        );
    }
}

fn forwarding(report: &mut Report, status: &Status) {
    const CHECK: &str = "firewall";
    for subnet in &status.subnets {
        let v6 = subnet.addr().is_ipv6();
        let key = if v6 {
            "net.ipv6.conf.all.forwarding"
        } else {
            "net.ipv4.ip_forward"
        };
        let value = std::fs::read_to_string(format!("/proc/sys/{}", key.replace('.', "/")));
        if value.is_ok_and(|value| value.trim() == "0") {
            report.warning(
                CHECK,
                format!("{key} is off"),
                "set it to 1, unless the first container's start does that",
            );
        }
        let rules = filter_rules(Iptables::for_family(v6))
            .inspect_err(|error| report_unreadable(report, error))
            .unwrap_or_default();
        for chain in ["POSTROUTING", "FLANNEL-POSTRTG"] {
            let listing = Iptables::for_family(v6).run(&["-t", "nat", "-S", chain]);
            let listing = listing.ok().flatten().unwrap_or_default();
            if let Some(rule) = stale_masquerade(&iptables::rules(&listing, chain)) {
                let text = format!(
                    "a rule of an old flanneld in {chain} hides the containers' addresses from each other: {rule}"
                );
                report.warning(CHECK, text, "delete it from the table nat");
            }
        }
        if iptables::drops_by_default(&rules) && !rules.contains("flanneld forward") {
            let text = "iptables' chain FORWARD drops by default, and does not accept the network's packets";
            report.problem(CHECK, text, "leave --iptables-forward-rules on");
        }
    }
    for chain in netstate::dropping_forward_chains().unwrap_or_default() {
        let advice = "accept the packets from and to the network in that chain, if it does not yet";
        report.warning(
            CHECK,
            format!("the nftables chain {chain} drops forwarded packets by default"),
            advice,
        );
    }
    report.otherwise_ok(CHECK, "this host forwards the network's packets");
}

/// Finds flanneld's masquerading rule without the exception that belongs before it.
fn stale_masquerade<'a>(rules: &[&'a str]) -> Option<&'a str> {
    let mut first = rules
        .iter()
        .copied()
        .take_while(|rule| !rule.ends_with("-j RETURN"));
    first.find(|rule| rule.contains(" ! -d 224.0.0.0/4 -j MASQUERADE"))
}

async fn peers(report: &mut Report, status: &Status) {
    const CHECK: &str = "peers";
    let unusable = status
        .peers
        .iter()
        .filter_map(|peer| Some((&peer.name, peer.problem.as_ref()?)));
    for (name, problem) in unusable.take(SHOWN) {
        report.problem(
            CHECK,
            format!("no route to {name}: {problem}"),
            "fix its annotations or lease, or restart its agent",
        );
    }
    let narrow = status
        .peers
        .iter()
        .filter_map(|peer| Some((&peer.name, peer.path_mtu?)));
    for (name, mtu) in narrow.take(SHOWN) {
        let advice = format!(
            "longer packets are sent in fragments; to avoid that, set the backend's MTU to {mtu}"
        );
        report.warning(
            CHECK,
            format!("the path MTU to {name} is {mtu}, not {}", status.outer_mtu),
            &advice,
        );
    }
    if let Some(offload) = &status.disabled_offload {
        let text = format!("{offload} is off on the VXLAN device, which costs some speed");
        report.warning(
            CHECK,
            text,
            "a newer driver of the NIC may make that unnecessary",
        );
    }
    let usable = status.peers.iter().filter(|peer| peer.problem.is_none());
    let pinged = Vec::from_iter(usable.step_by(status.peers.len().div_ceil(PINGED).max(1)));
    let addresses = Vec::from_iter(
        pinged
            .iter()
            .flat_map(|peer| [peer.address, peer.inner_address])
            .flatten(),
    );
    let answers = path_mtus(addresses).await;
    let answering: BTreeSet<IpAddr> = answers
        .into_iter()
        .filter_map(|(ip, mtu)| mtu.and(Some(ip)))
        .collect();
    let answers = |ip: Option<IpAddr>| ip.is_some_and(|ip| answering.contains(&ip));
    for peer in pinged
        .iter()
        .filter(|peer| !answers(peer.inner_address.or(peer.address)))
        .take(SHOWN)
    {
        let name = &peer.name;
        if answers(peer.address) {
            let advice = "open the backend's port in both directions; by default 8472/udp for vxlan, 8285/udp for udp, 51820/udp for wireguard, protocol 4 for ipip";
            report.problem(
                CHECK,
                format!("{name} answers pings, but not through the tunnel"),
                advice,
            );
        } else {
            report.warning(
                CHECK,
                format!("{name} does not answer pings"),
                "check that it runs, and allow ICMP between the hosts",
            );
        }
    }
    report.otherwise_ok(
        CHECK,
        format!(
            "all other hosts ({}) have routes, and those that were pinged ({}) answer",
            status.peers.len(),
            pinged.len()
        ),
    );
}
