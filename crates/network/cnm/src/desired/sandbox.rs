use netstate::{LinkKind, Ns, Route, Row};

use super::Rows;
use super::attached::attached_rows;
use super::guards::guard_rows;
use super::ingress::ingress_task_rows;
use super::interface::interface_rows;
use super::resolver::resolver_rows;
use super::rows::default_route;
use crate::driver::{Driver, Gateway};
use crate::model::{Endpoint, Network, Role, Sandbox};
use crate::resolv_conf::RESOLVER;
use crate::state::State;

/// Rows of a sandbox and of each of its endpoints.
pub(crate) fn sandbox_rows(state: &State, sandbox: &Sandbox) -> Rows {
    if sandbox.spec.role == Role::HostSide {
        return host_side_rows(state, sandbox);
    }
    let mut owners = Rows::new();
    let Some(ns) = sandbox.ns() else {
        return owners;
    };
    let mut own = Vec::from_iter((ns != Ns::Host).then(|| Row::Netns(ns.clone())));
    own.extend(
        sandbox
            .spec
            .is_self_managed
            .then(|| Row::SelfManaged(ns.clone())),
    );
    own.extend(guard_rows(state, sandbox, &ns));
    let sysctls = sandbox.spec.sysctls.iter();
    own.extend(sysctls.map(|(key, value)| Row::Sysctl {
        ns: ns.clone(),
        key: key.clone(),
        value: value.clone(),
    }));
    let resolver = state.resolvers.get(&sandbox.spec.container_id);
    if let Some(ports) = resolver.and_then(|resolver| resolver.ports)
        && !sandbox.spec.role.is_borrowed()
    {
        let uses_nat = sandbox.spec.is_self_managed || state.host.unsupported.payload_writes;
        own.extend(resolver_rows(ports, &ns, uses_nat));
    }
    owners.insert(format!("sandbox/{}", sandbox.id), own);
    for endpoint in &sandbox.endpoints {
        let rows = endpoint_rows(state, sandbox, endpoint, &ns).unwrap_or_default();
        owners.insert(format!("endpoint/{}", endpoint.id), rows);
    }
    for interface in &sandbox.spec.interfaces {
        let rows = attached_rows(interface, &ns);
        owners.insert(format!("interface/{}", interface.id), rows);
    }
    owners
}

/// The rows of an ordinary endpoint, without those inside the container's namespace.
fn host_side_rows(state: &State, sandbox: &Sandbox) -> Rows {
    let inside = Ns::Named(sandbox.id.clone());
    let mut owners = Rows::new();
    for endpoint in &sandbox.endpoints {
        let mut rows = endpoint_rows(state, sandbox, endpoint, &inside).unwrap_or_default();
        rows.retain(|row| row.ns() != inside);
        leave_peer_on_host(&mut rows, endpoint, &endpoint.ifname);
        owners.insert(format!("endpoint/{}", endpoint.id), rows);
    }
    owners
}

/// `None` if the network or its driver is unknown.
fn endpoint_rows(
    state: &State,
    sandbox: &Sandbox,
    endpoint: &Endpoint,
    ns: &Ns,
) -> Option<Vec<Row>> {
    let network = state.network(&endpoint.network).ok()?;
    let driver = state.driver(network).ok()?;
    let mut rows = match driver.capability().on_demand {
        true => driver.network_rows(network, &state.host),
        false => Vec::new(),
    };
    if let (Some(offload), Some(tunnels)) = (state.host.disabled_offload, driver.hosts()) {
        let devices = tunnels.tunnel_devices(network).into_iter();
        rows.extend(devices.map(|(ns, link)| Row::Sysctl {
            ns,
            key: format!("ethtool/{link}/{}", offload.name()),
            value: "off".into(),
        }));
    }
    let is_gateway = |v6| {
        state
            .gateway_of(sandbox, v6)
            .is_some_and(|(e, _)| e.id == endpoint.id)
    };
    let publishes = !sandbox.mappings.is_empty() && (is_gateway(false) || is_gateway(true));
    rows.extend(match driver.ports() {
        Some(ports) if publishes => {
            ports.publishing_endpoint_rows(network, endpoint, ns, &state.host)
        }
        _ => driver.endpoint_rows(network, endpoint, ns),
    });
    if sandbox.is_ingress() {
        // Containers on `docker_gwbridge` are isolated from each other, but may call this node's published ports. With
        // `br_netfilter`, such packets go from their port of the bridge straight to this one.
        for row in &mut rows {
            if let Row::Link(link) = row {
                link.port.isolated = false;
            }
        }
    }
    if network.ingress {
        rows.extend(ingress_task_rows(state, sandbox, network, endpoint, ns));
    } else if let Some(tunnels) = driver.hosts() {
        rows.extend(tunnels.service_task_rows(
            endpoint,
            ns,
            sandbox.spec.routed_flows,
            &state.host,
        ));
    }
    if let Some(tunnels) = driver.hosts() {
        if sandbox.spec.is_self_managed {
            rows.extend(tunnels.routed_client_rows(network, endpoint, &state.host));
        } else if state.host.socket_balancing {
            rows.extend(tunnels.service_client_rows(network, ns));
        }
    }
    if *ns == Ns::Host {
        rows.retain(|row| !reaches_beyond_link(row));
        // Before systemd 252.2, resolved sends a link's queries out of that link, also those to a loopback address.
        rows.push(Row::LocalRoute {
            ns: Ns::Host,
            link: endpoint.ifname.clone(),
            ip: RESOLVER,
        });
    }
    if sandbox.spec.role.is_borrowed() {
        leave_interface_to_docker(&mut rows, endpoint, ns);
        return Some(rows);
    }
    rows.extend(interface_rows(endpoint, ns));
    rows.retain(|row| {
        !matches!(row, Row::Sysctl { ns: of, key, .. } if of == ns && sandbox.spec.user_sysctls.contains(key))
    });
    for v6 in [false, true] {
        rows.extend(gateway_rows(
            state, sandbox, network, driver, endpoint, ns, v6,
        ));
    }
    Some(rows)
}

/// Docker moves the interface into its container, and adds the addresses and routes.
///
/// We must not move the interface ourselves. After a live restore, dockerd takes all endpoints
/// without an interface name for the same one, and before 29.7 it panics when the second leaves.
fn leave_interface_to_docker(rows: &mut Vec<Row>, endpoint: &Endpoint, ns: &Ns) {
    rows.retain(|row| !matches!(row, Row::Address { .. } | Row::Route(_)) || row.ns() != *ns);
    leave_peer_on_host(rows, endpoint, &endpoint.veth_for_docker());
}

/// Leaves the container's end of the veth pair on the host, under the name `peer`.
fn leave_peer_on_host(rows: &mut [Row], endpoint: &Endpoint, peer: &str) {
    for row in rows {
        if let Row::Link(link) = row
            && link.name == endpoint.veth()
        {
            link.kind = LinkKind::VethUnmanagedPeer {
                peer: peer.to_owned(),
                mac: Some(endpoint.mac),
            };
        }
    }
}

/// Whether a row for a container's namespace would change more of the host than its new link.
fn reaches_beyond_link(row: &Row) -> bool {
    match row {
        Row::Route(Route {
            ns: Ns::Host, dst, ..
        }) => dst.addr().is_multicast(),
        Row::Sysctl {
            ns: Ns::Host, key, ..
        } => key.contains("/default/"),
        Row::ServiceClients { ns, .. } | Row::Unreachable { ns, .. } => *ns == Ns::Host,
        _ => false,
    }
}

/// The default route and published ports, if this endpoint is the sandbox's gateway for the family.
fn gateway_rows(
    state: &State,
    sandbox: &Sandbox,
    network: &Network,
    driver: &dyn Driver,
    endpoint: &Endpoint,
    ns: &Ns,
    v6: bool,
) -> Vec<Row> {
    let gateway = state.gateway_of(sandbox, v6).map(|(e, _)| &e.id);
    if gateway != Some(&endpoint.id) {
        return Vec::new();
    }
    let hops = driver.next_hops(network, endpoint);
    let mut rows = Vec::new();
    let mut attached = sandbox.spec.interfaces.iter();
    let via = hops.iter().find(|hop| hop.is_ipv6() == v6).copied();
    // Otherwise the kernel learns the route from the LAN's router.
    let is_known = via.is_some() || driver.gateway(network) == Gateway::Interface;
    if is_known && !endpoint.is_down && !attached.any(|interface| interface.is_gateway(v6)) {
        rows.push(Row::Route(Route {
            ns: ns.clone(),
            dst: default_route(v6),
            via,
            link: endpoint.ifname.clone(),
            table: None,
            onlink: false,
        }));
    }
    if let (true, Some(ports)) = (state.host.firewall.is_on(v6), driver.ports()) {
        let mappings = sandbox.mappings.iter();
        let of_family = mappings.filter(|m| m.host_ip.is_ipv6() == v6);
        let of_family: Vec<_> = of_family.cloned().collect();
        rows.extend(ports.publish_rows(network, endpoint, &of_family));
    }
    rows
}
