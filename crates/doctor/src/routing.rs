//! Checks that the host forwards packets, and routes them to the bridges of its networks.

use std::collections::BTreeSet;
use std::net::IpAddr;

use anyhow::Result;
use encodings::percent;
use engine_types::network::Inspect;
use ipnet::IpNet;
use subprocess::firewall::Iptables;

use crate::iptables::{filter_rules, report_unreadable};
use crate::report::Report;
use crate::requests::get;

const CHECK: &str = "routing";
const MAIN_TABLE: u32 = 254;

/// A subnet in which a network's bridge has an address.
struct Subnet {
    network: String,
    bridge: String,
    range: IpNet,
    gateway: IpAddr,
    containers: Vec<IpAddr>,
}

pub async fn check(report: &mut Report, host: &str) {
    if let Err(error) = check_subnets(report, host).await {
        let text = format!("cannot check the networks: {error:#}");
        report.warning(CHECK, text, "try again, or see the daemon's log");
    }
    report.otherwise_ok(
        CHECK,
        "forwarding is on where needed, and no route hides a bridge",
    );
}

async fn check_subnets(report: &mut Report, host: &str) -> Result<()> {
    let subnets = subnets(host).await?;
    let switches: BTreeSet<_> = subnets.iter().filter_map(disabled_forwarding).collect();
    for key in switches {
        let text = format!("{key} is 0: containers and other hosts do not reach each other");
        let advice = format!("sysctl -w {key}=1, and look in /etc/sysctl.d for what turns it off");
        report.problem(CHECK, text, &advice);
    }
    let rules = filter_rules(Iptables::V4)
        .inspect_err(|error| report_unreadable(report, error))
        .unwrap_or_default();
    for subnet in &subnets {
        if subnet.gateway.is_ipv4() && netstate::iptables::lacks_bridge(&rules, &subnet.bridge) {
            let text = format!(
                "iptables' chain FORWARD drops by default, and Pontoon has no rule for {} (network {})",
                subnet.bridge, subnet.network
            );
            let advice =
                "see the daemon's log: it adds the rules when iptables and firewall-cmd answer";
            report.problem("firewall", text, advice);
        }
    }
    subnets.iter().try_for_each(|subnet| routes(report, subnet))
}

async fn subnets(host: &str) -> Result<Vec<Subnet>> {
    let path = format!(
        "/networks?filters={}",
        percent::encode(r#"{"driver":["bridge"]}"#)
    );
    let addresses = if_addrs::get_if_addrs()?;
    let mut subnets = Vec::new();
    for listed in get::<Vec<Inspect>>(host, &path).await? {
        if listed.internal {
            continue;
        }
        let id = listed.id;
        let network: Inspect = match get(host, &format!("/networks/{id}")).await {
            // The network was removed meanwhile.
            Err(error) if error.is::<api_client::NotFound>() => continue,
            other => other?,
        };
        let options = network.options.unwrap_or_default();
        let bridge = options.get("com.docker.network.bridge.name");
        let bridge = bridge.map_or(format!("br-{id:.12}"), String::clone);
        let pools = network.ipam.config.iter().flatten();
        for range in pools.filter_map(|pool| pool.subnet.get()) {
            let mut own = addresses.iter().filter(|address| address.name == bridge);
            let Some(gateway) = own.find(|address| range.contains(&address.ip())) else {
                continue;
            };
            let endpoints = network.containers.iter().flatten();
            let containers = endpoints
                .flat_map(|(_, endpoint)| [&endpoint.ipv4_address, &endpoint.ipv6_address])
                .filter_map(|address| Some(address.get()?.addr()))
                .filter(|address| range.contains(address));
            subnets.push(Subnet {
                network: network.name.clone(),
                bridge: bridge.clone(),
                range,
                gateway: gateway.ip(),
                containers: containers.collect(),
            });
        }
    }
    Ok(subnets)
}

/// Returns the sysctl that keeps the host from forwarding the subnet's packets.
fn disabled_forwarding(subnet: &Subnet) -> Option<String> {
    let is_off = |key: &str| std::fs::read(format!("/proc/sys/{key}")).is_ok_and(|v| v == b"0\n");
    if subnet.gateway.is_ipv6() {
        let key = "net/ipv6/conf/all/forwarding";
        return is_off(key).then(|| key.replace('/', "."));
    }
    // For IPv4, the link's own switch decides. The global one sets those of all links.
    let key = format!("net/ipv4/conf/{}/forwarding", subnet.bridge);
    if !is_off(&key) {
        None
    } else if is_off("net/ipv4/ip_forward") {
        Some("net.ipv4.ip_forward".into())
    } else {
        Some(key)
    }
}

fn routes(report: &mut Report, subnet: &Subnet) -> Result<()> {
    let Subnet {
        network,
        bridge,
        range,
        ..
    } = subnet;
    let advice = "remove that route, or give the network another subnet: \"bip\" and \
                  \"default-address-pools\" in daemon.json, or docker network create --subnet";
    let hides = |route: netstate::ChosenRoute| {
        let link = route.link.as_deref().unwrap_or("several links");
        format!(
            "the route to {} through {link} in table {} hides {bridge} ({range}, network {network})",
            route.dst, route.table
        )
    };
    for address in &subnet.containers {
        let text = match netstate::route_to(*address)? {
            Some(route) if route.link.as_ref() == Some(bridge) => continue,
            // The bridge's own route would win against a wider one in the same table.
            Some(route) if route.table == MAIN_TABLE && !range.contains(&route.dst) => {
                let text =
                    format!("the route to {range} through {bridge} is missing (network {network})");
                report.problem(
                    CHECK,
                    text,
                    "the daemon restores it: see pontoon drift for why it has not",
                );
                return Ok(());
            }
            Some(route) => hides(route),
            None => format!("a route drops packets to {address} on {bridge} (network {network})"),
        };
        report.problem(CHECK, text, advice);
        return Ok(());
    }
    // A bridge without containers has no carrier, so the kernel may rightly choose a wider route.
    if subnet.containers.is_empty()
        && let Some(next) = range.hosts().skip(1).find(|ip| *ip != subnet.gateway)
        && let Some(route) = netstate::route_to(next)?
        && route.link.as_ref() != Some(bridge)
        && range.contains(&route.dst)
    {
        report.warning(CHECK, hides(route), advice);
    }
    Ok(())
}
