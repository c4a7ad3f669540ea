//! Diagnoses connectivity from one container to another, step by step.
//!
//! | step | checks |
//! |---|---|
//! | sandbox | both containers run and have a network namespace |
//! | network | they share a network |
//! | name | the first container's resolver knows the name of the second |
//! | address | the name leads to the second container |
//! | endpoint | somebody has the address |
//! | rows | lists the kernel objects that the path needs |
//! | kernel | they exist and are as they should be |
//! | firewall | the network lets its containers talk to each other |
//! | policy | names the rule that allows the connection, if either side has a policy |
//! | encryption | the other host answers encrypted packets, if the network is encrypted |
//! | tunnel | in its place while `pontoon swarm anywhere` is on: the path to the other node |
//! | reply | an echo request is answered, or a port; if not, which rule dropped the packet |
//! | path | says whether packets to another host take the fast path |
//!
//! After a problem the diagnosis goes on as far as it can. The first problem is the one to solve.
//!
//! # What it does not do
//!
//! It changes and repairs nothing. It does not know containers and networks: the network controller implements [`Networks`].
#![forbid(unsafe_code)]

mod containers;
mod encryption;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
mod names;
mod networks;
mod path;
mod ping;
mod probe;
mod reply;
mod report;
mod resolver_query;
mod route;
#[cfg(test)]
mod tests;
mod tunnel;

use engine_types::Result;
use engine_types::pontoon::Explanation;
use netstate::KernelNetwork;

pub use self::networks::{
    Container, Decision, Destination, Endpoint, Networks, Route, Sandbox, Target,
};
pub use self::ping::round_trip;
pub use self::probe::Port;
use self::report::Report;
pub use self::route::{LOST_ADDRESS_ADVICE, lost_address};

const ICMP: u8 = 1;

/// Diagnoses the path from a container to another one on this host, or to a name or address as the container would use it.
pub async fn explain(
    kernel: &dyn KernelNetwork,
    networks: &dyn Networks,
    from: Container<'_>,
    to: Target<'_>,
    port: Option<Port>,
) -> Result<Explanation> {
    let asked = match to {
        Target::Container(container) => container.name,
        Target::Named(text) => text,
    };
    let mut report = Report::new(from.name, asked, networks.is_anywhere());
    run_steps(&mut report, kernel, networks, from, to, asked, port).await?;
    Ok(report.finish())
}

async fn run_steps(
    report: &mut Report,
    kernel: &dyn KernelNetwork,
    networks: &dyn Networks,
    from: Container<'_>,
    to: Target<'_>,
    asked: &str,
    port: Option<Port>,
) -> Result<()> {
    let Some((source, ns)) = containers::check_sandbox(report, networks, from) else {
        return Ok(());
    };
    let target = match to {
        Target::Named(_) => None,
        Target::Container(container) => {
            match containers::check_sandbox(report, networks, container) {
                None => return Ok(()),
                Some((target, _)) => Some(target),
            }
        }
    };
    if let Some(target) = &target
        && !containers::check_shared_network(report, &source, target)
    {
        return Ok(());
    }
    let is_refused = target.is_none() && networks.refuses_lookup(from.id, asked);
    let resolved = names::resolve(report, kernel, &source, &ns, asked, is_refused).await;
    let address = match &target {
        Some(target) => names::address_of_container(report, &source, target, asked, &resolved),
        None => names::address_of_name(report, &source, asked, &resolved),
    };
    let Some(address) = address else {
        return Ok(());
    };
    let route = networks.route(from.id, address);
    if route.is_none() && networks.is_dockers(from.id) {
        report.skipped(
            "endpoint",
            format!(
                "{address} is on none of the mesh's networks of {}: Docker carries these packets",
                source.name
            ),
        );
        return Ok(());
    }
    let Some(route) = route::check_endpoint(report, &source.name, address, route) else {
        return Ok(());
    };
    route::check_kernel(report, kernel, &route).await?;
    let (protocol, number) = port.map_or((ICMP, 0), Port::numbers);
    route::check_firewall(
        report,
        &route,
        networks
            .decisions(from.id, route.address, protocol, number)
            .await,
    );
    if report.is_anywhere {
        tunnel::check(report, networks, &route).await;
    } else {
        encryption::check(report, networks, &route).await;
    }
    let ends: Vec<_> = [ns]
        .into_iter()
        .chain(target.and_then(|target| target.ns))
        .collect();
    match port {
        Some(port) => probe::check_port(report, kernel, &route, &ends, port).await?,
        None => reply::check_reply(report, kernel, &route, &ends).await?,
    }
    path::check_path(report, kernel, &route).await
}
