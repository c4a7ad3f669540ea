//! The steps endpoint, rows, kernel and firewall: who has the address, and what this host's kernel does with packets to it.

use std::net::IpAddr;

use engine_types::{Error, Result};
use netstate::{KernelNetwork, Row};

use crate::networks::{Decision, Destination, Route};
use crate::report::{Report, list};

pub const LOST_ADDRESS_ADVICE: &str = "Remove the container that has the address on the other host, \
     or restart this container if it can get another address";

/// Says that a container's address on a network of `--cluster-store` is reserved for another host.
pub fn lost_address(container: &str, network: &str) -> String {
    format!(
        "another host has taken the address of {container} on network {network} while this host was gone"
    )
}

/// Checks that there is a route from the container `name` to the address, and somebody at its end.
pub(crate) fn check_endpoint(
    report: &mut Report,
    name: &str,
    asked: IpAddr,
    route: Option<Route>,
) -> Option<Route> {
    let Some(route) = route else {
        report.problem(
            "endpoint",
            format!("{asked} is on none of the networks of {name}, and {name} has no way out: it has no default route"),
            format!("docker network connect NETWORK {name}, with a network that is not internal"),
        );
        return None;
    };
    if let Some(container) = &route.lost_by {
        let cause = lost_address(container, &route.network);
        report.problem("endpoint", cause, LOST_ADDRESS_ADVICE);
        return None;
    }
    let own = list(&route.from, "no address");
    let (network, driver, address) = (&route.network, &route.driver, route.address);
    let mut text = format!("{name} has {own} on {network} (driver {driver}); ");
    if let Some(backends) = route.backends {
        text += &format!(
            "{asked} is the virtual IP of a service with {backends} backends, of which one is checked; "
        );
    }
    text += &match &route.to {
        Destination::Local(other) => format!("{address} is {other}, on this host"),
        Destination::Remote(peer) => {
            let (mac, host) = (peer.mac, peer.vtep);
            format!("{address} is on another host, with MAC address {mac} behind {host}")
        }
        Destination::Gateway => format!("{address} is its gateway"),
        Destination::Outside => format!("{address} is outside this network"),
        Destination::Unknown => format!("nobody is known at {address}"),
    };
    match (&route.to, route.multi_host) {
        (Destination::Unknown, true) if report.is_anywhere => report.problem(
            "endpoint",
            text,
            "no other host has announced this address: check that the container runs, and that its \
             node is reached (pontoon node ls --probe)",
        ),
        (Destination::Unknown, true) => report.problem(
            "endpoint",
            text,
            "no other host has announced this address: check that the container runs, that its node is up (docker node ls), and \
             that port 7946 is open between the hosts (TCP and UDP)",
        ),
        (Destination::Unknown, false) => report.problem(
            "endpoint",
            text,
            "no container has this address: docker network inspect lists those in use",
        ),
        _ => report.ok("endpoint", text),
    }
    let count = route.rows.len();
    report.ok(
        "rows",
        format!("{count} kernel objects are needed on this host: links, addresses, routes, rules"),
    );
    Some(route)
}

/// Checks the kernel objects that the route needs, and reports the most basic one that differs.
pub(crate) async fn check_kernel(
    report: &mut Report,
    kernel: &dyn KernelNetwork,
    route: &Route,
) -> Result<()> {
    let found = kernel.compare().await.map_err(Error::system)?;
    let differences = found.differences.into_iter();
    let mut differences: Vec<_> = differences
        .filter(|d| route.rows.contains(&d.row))
        .collect();
    differences.sort_by_key(|d| rank(&d.row));
    let Some(first) = differences.first() else {
        let is_self_managed = |row: &Row| matches!(row, Row::SelfManaged(_));
        let text = if route.rows.iter().any(is_self_managed) {
            "those outside the containers are in place; a container that may change its own links and routes is not compared"
        } else {
            "all of them are in place"
        };
        report.ok("kernel", text);
        return Ok(());
    };
    let more = match differences.len() {
        1 => String::new(),
        n => format!(" (and {} more)", n - 1),
    };
    let advice = match found.paused_for.is_zero() {
        true => "it is repaired within a second; if not, the daemon's log says why: \"cannot repair a difference\"".into(),
        false => format!(
            "repairs are paused for another {} s: pontoon drift --hold 0 resumes them",
            found.paused_for.as_secs()
        ),
    };
    report.problem("kernel", format!("{}{more}", first.text), advice);
    Ok(())
}

/// Orders rows by dependency: those with a higher rank need those with a lower one.
fn rank(row: &Row) -> u8 {
    match row {
        Row::Netns(_) | Row::SelfManaged(_) => 0,
        Row::Link(_) => 1,
        Row::Address { .. } => 2,
        Row::Route(_)
        | Row::Nexthop(_)
        | Row::NexthopGroup(_)
        | Row::MultipathRoute { .. }
        | Row::LocalRoute { .. }
        | Row::RouteLocalnet { .. }
        | Row::Unreachable { .. }
        | Row::FwmarkRule { .. } => 3,
        Row::Sysctl { .. } => 4,
        Row::Neighbour { .. } => 5,
        Row::WireGuard(_) | Row::WireGuardPeer(_) | Row::EspKey(_) | Row::EspPolicy(_) => 5,
        Row::Fdb { .. }
        | Row::ServiceClients { .. }
        | Row::Service { .. }
        | Row::PolicyFilter(_)
        | Row::ReceiveAgain
        | Row::FastPath { .. } => 6,
        Row::NftTable(_) => 7,
        Row::NftChain(_) | Row::NftSet(_) | Row::NftElement(_) | Row::NftRule(_) => 8,
    }
}

/// Reports the firewall, and what policies decide.
pub(crate) fn check_firewall(report: &mut Report, route: &Route, decisions: Vec<Decision>) {
    let network = &route.network;
    match &route.to {
        Destination::Local(_) if route.isolated => report.problem(
            "firewall",
            format!("{network} keeps its containers apart: their ports on the bridge are isolated"),
            "use a network created without -o com.docker.network.bridge.enable_icc=false",
        ),
        Destination::Local(_) if !decisions.is_empty() => {}
        Destination::Local(_) => report.ok(
            "firewall",
            format!("pontoon does not filter packets between containers on {network}"),
        ),
        _ => report.skipped(
            "firewall",
            "filters outside this host's networks cannot be checked",
        ),
    }
    for decision in decisions {
        match decision {
            Decision::Passes(text) => report.ok("policy", text),
            Decision::Dropped { text, advice } => report.problem("policy", text, advice),
            Decision::Unknown(text) => report.skipped("policy", text),
        }
    }
}
