//! The steps sandbox and network: whether the containers have network namespaces and share a network.

use std::collections::BTreeSet;

use netstate::Ns;

use crate::networks::{Container, Networks, Sandbox};
use crate::report::{Report, list};

pub(crate) fn check_sandbox(
    report: &mut Report,
    networks: &dyn Networks,
    container: Container<'_>,
) -> Option<(Sandbox, Ns)> {
    let name = container.name;
    let Some(sandbox) = networks.sandbox(container.id) else {
        report.problem(
            "sandbox",
            format!("container {name} has no network namespace: it does not run"),
            format!("docker start {name}"),
        );
        return None;
    };
    let Some(ns) = sandbox.ns.clone() else {
        report.problem(
            "sandbox",
            format!("container {name} uses the host's network and has no address of its own"),
            "it reaches what the host reaches; others reach it at the host's addresses",
        );
        return None;
    };
    let on = list(network_names(&sandbox), "no network");
    report.ok(
        "sandbox",
        format!("{name} is in network namespace {ns}, on {on}"),
    );
    Some((sandbox, ns))
}

pub(crate) fn check_shared_network(report: &mut Report, a: &Sandbox, b: &Sandbox) -> bool {
    let (a_on, b_on) = (network_names(a), network_names(b));
    let (a, b) = (&a.name, &b.name);
    let shared: Vec<_> = a_on.intersection(&b_on).collect();
    if !shared.is_empty() {
        let shared = list(shared, "");
        report.ok("network", format!("{a} and {b} are both on {shared}"));
        return true;
    }
    let advice = match b_on.first() {
        Some(network) => format!("docker network connect {network} {a}"),
        None => format!("docker network connect NETWORK {b}"),
    };
    let (a_on, b_on) = (list(a_on, "no network"), list(b_on, "no network"));
    report.problem(
        "network",
        format!("{a} and {b} have no network in common: {a} is on {a_on}, {b} on {b_on}"),
        advice,
    );
    false
}

fn network_names(sandbox: &Sandbox) -> BTreeSet<&str> {
    sandbox
        .endpoints
        .iter()
        .map(|e| e.network.as_str())
        .collect()
}
