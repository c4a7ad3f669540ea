use std::collections::BTreeSet;
use std::net::IpAddr;

use netstate::ConntrackFilter;

use crate::model::Sandbox;
use crate::state::State;

/// Connection tracking entries that are wrong after a change of a sandbox: those of its former addresses, and those of UDP
/// ports that lead elsewhere now. On-demand networks are left out. The host does not track their connections, and may use the
/// same addresses for something else.
pub(crate) fn ended_connections(
    state: &State,
    before: Option<&Sandbox>,
    after: Option<&Sandbox>,
) -> Vec<ConntrackFilter> {
    let addresses = |sandbox: Option<&Sandbox>| -> BTreeSet<IpAddr> {
        let endpoints = sandbox.into_iter().flat_map(|sandbox| &sandbox.endpoints);
        let tracked = endpoints.filter(|e| {
            let capability = state.network(&e.network).ok();
            let capability = capability.and_then(|n| state.capability(n));
            capability.is_some_and(|c| !c.on_demand)
        });
        tracked.flat_map(|e| e.ips()).collect()
    };
    // The gateway's id is included, because a port leads elsewhere when the gateway changes.
    let udp_ports = |sandbox: Option<&Sandbox>| -> BTreeSet<(String, IpAddr, u16, u16)> {
        let Some(sandbox) = sandbox else {
            return BTreeSet::new();
        };
        let udp = sandbox.mappings.iter().filter(|m| m.protocol == "udp");
        udp.filter_map(|m| {
            let (first, last) = m.host_ports()?;
            let (gateway, _) = state.gateway_of(sandbox, m.host_ip.is_ipv6())?;
            Some((gateway.id.clone(), m.host_ip, first, last))
        })
        .collect()
    };
    let (old, new) = (addresses(before), addresses(after));
    let gone = old.difference(&new).copied().map(ConntrackFilter::Address);
    let (old, new) = (udp_ports(before), udp_ports(after));
    let changed = old.symmetric_difference(&new);
    let changed = changed.map(|(_, ip, first, last)| ConntrackFilter::UdpPorts(*ip, *first, *last));
    let changed: BTreeSet<ConntrackFilter> = changed.collect();
    gone.chain(changed).collect()
}
