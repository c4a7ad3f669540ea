//! The steps name and address: what a name resolves to, and which of its addresses to check.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::net::IpAddr;

use netstate::{KernelNetwork, Ns, run_in};

use crate::networks::Sandbox;
use crate::report::{Report, list};
use crate::resolver_query;

/// Resolves `asked` as a program in the source container would. An address resolves to itself.
/// `is_refused` says that the container's policy has no rule for this name.
pub(crate) async fn resolve(
    report: &mut Report,
    kernel: &dyn KernelNetwork,
    source: &Sandbox,
    ns: &Ns,
    asked: &str,
    is_refused: bool,
) -> BTreeSet<IpAddr> {
    if let Ok(address) = asked.parse() {
        report.skipped("name", format!("{asked} is an address"));
        return [address].into();
    }
    let gossip = if report.is_anywhere {
        "pontoon node ls shows its paths"
    } else {
        "port 7946, TCP and UDP"
    };
    let name = &source.name;
    if !source.has_resolver {
        report.skipped(
            "name",
            format!("{name} has no resolver: container names work on user-defined networks only"),
        );
        return BTreeSet::new();
    }
    let question = asked.to_string();
    let answer = run_in(kernel, ns, move || resolver_query::resolve(&question)).await;
    let (text, advice) = match answer {
        Ok(Ok(found)) if !found.is_empty() => {
            let addresses = list(&found, "");
            report.ok(
                "name",
                format!("{asked} is {addresses}, says the resolver of {name}"),
            );
            return found;
        }
        Ok(Ok(_)) if is_refused && asked.contains('.') => (
            format!("the resolver of {name} refuses {asked}: no rule in pontoon.allow.to has this name"),
            format!("add \"{asked} on PORT\" to the label pontoon.allow.to of {name}"),
        ),
        Ok(Ok(_)) => (
            format!("the resolver of {name} knows no address of {asked}"),
            format!(
                "a container's name resolves while the container runs, is healthy, and shares a network with {name}; names from \
                 other hosts arrive by gossip ({gossip}): docker network inspect -v lists them"
            ),
        ),
        Ok(Err(error)) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) => (
            format!("the resolver of {name} did not answer for {asked} in time"),
            "it forwards names that it does not know: check the spelling, and whether the upstream DNS servers answer; if no \
             name resolves, see the step kernel"
                .into(),
        ),
        Ok(Err(error)) => (
            format!("the resolver of {name} does not answer: {error}"),
            "nftables rules in the container redirect 127.0.0.11:53 to the resolver: see the step kernel".into(),
        ),
        Err(error) => (
            error.to_string(),
            "see the step kernel, or restart the container".into(),
        ),
    };
    report.problem("name", text, advice);
    BTreeSet::new()
}

/// Chooses an address of a name that is not a container's: one on a network of the source container if possible.
pub(crate) fn address_of_name(
    report: &mut Report,
    source: &Sandbox,
    asked: &str,
    resolved: &BTreeSet<IpAddr>,
) -> Option<IpAddr> {
    let subnets: Vec<_> = source.endpoints.iter().flat_map(|e| &e.subnets).collect();
    let is_near = |ip: &&IpAddr| subnets.iter().any(|subnet| subnet.contains(*ip));
    let address = resolved.iter().find(is_near).or(resolved.first()).copied();
    if address.is_none() && !report.has_problem() {
        report.problem(
            "address",
            format!("no address of {asked} is known"),
            "use its address, or the name of a container on this host",
        );
    }
    address
}

/// Chooses an address of the target container on a shared network, and checks that its name leads there.
pub(crate) fn address_of_container(
    report: &mut Report,
    source: &Sandbox,
    target: &Sandbox,
    asked: &str,
    resolved: &BTreeSet<IpAddr>,
) -> Option<IpAddr> {
    let shared = |id: &str| source.endpoints.iter().any(|e| e.network_id == id);
    let endpoints = target.endpoints.iter().filter(|e| shared(&e.network_id));
    let addresses: BTreeSet<IpAddr> = endpoints.flat_map(|e| &e.addresses).copied().collect();
    if let Some(address) = resolved.intersection(&addresses).next() {
        return Some(*address);
    }
    if !resolved.is_empty() {
        let (name, resolved) = (&target.name, list(resolved, ""));
        let own = list(&addresses, "no address");
        report.problem(
            "address",
            format!("{asked} resolves to {resolved}, but {name} has {own}"),
            "another container has this name or alias: docker network inspect shows which one has the address",
        );
    }
    addresses.first().copied()
}
