use std::collections::BTreeSet;
use std::net::Ipv6Addr;

use netstate::KernelNetwork;

use crate::model::{Mapping, Sandbox};
use crate::ports::{PublishPath, PublishPaths};
use crate::state::State;
use crate::userland_proxy::{MAX_SERVICE_PORTS, RelayedPort};

/// Published ports that the kernel does not translate, so that a process has to forward their connections.
pub(crate) fn relayed_ports(
    state: &State,
    sandbox: &Sandbox,
    kernel: &dyn KernelNetwork,
) -> BTreeSet<RelayedPort> {
    if sandbox.relays_ipv6_clients() {
        return service_ports(state, sandbox, kernel).unwrap_or_default();
    }
    if sandbox.mappings.is_empty() {
        return BTreeSet::new();
    }
    let paths = state.publish_paths(sandbox);
    sandbox
        .mappings
        .iter()
        .flat_map(|mapping| relayed(mapping, &paths, state.host.firewall.ipv4))
        .collect()
}

/// Lists the routing mesh's TCP ports at the host's IPv6 addresses.
fn service_ports(
    state: &State,
    ingress: &Sandbox,
    kernel: &dyn KernelNetwork,
) -> Option<BTreeSet<RelayedPort>> {
    let outside = ingress.endpoints.iter().find(|e| e.is_gateway)?.ipv4?;
    let netns = kernel.netns_path(&ingress.ns()?);
    let relayed = |port| RelayedPort {
        protocol: "tcp".into(),
        at: (Ipv6Addr::UNSPECIFIED, port).into(),
        to: (outside.addr(), port).into(),
        ingress_sandbox: Some(netns.clone()),
        is_filtered: false,
        has_source_nat: false,
        must_pass_ipv4_input_rules: false,
        must_pass_ipv4_forward_rules: false,
    };
    Some(
        state
            .ingress_ports
            .tcp()
            .take(MAX_SERVICE_PORTS)
            .map(relayed)
            .collect(),
    )
}

fn relayed(mapping: &Mapping, paths: &PublishPaths, has_ipv4_nat: bool) -> Vec<RelayedPort> {
    let path = PublishPath::of(mapping, paths).filter(|path| path.relayed);
    let (Some(path), Some((first, last))) = (path, mapping.host_ports()) else {
        return Vec::new();
    };
    let port = |host_port| RelayedPort {
        protocol: mapping.protocol.clone(),
        at: (mapping.host_ip, host_port).into(),
        to: (path.container, mapping.target + (host_port - first)).into(),
        ingress_sandbox: None,
        is_filtered: false,
        has_source_nat: has_ipv4_nat && mapping.host_ip.is_ipv6() && path.container.is_ipv4(),
        must_pass_ipv4_input_rules: false,
        must_pass_ipv4_forward_rules: false,
    };
    (first..=last).map(port).collect()
}
