//! Rows of the routing mesh: from the host's published ports to this node's ingress sandbox, from there to tasks on any node,
//! and in the tasks' own namespaces.
//!
//! If a load balancer connects to several nodes from one source port, the task sees different source ports.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::IpNet;
use netstate::{Ns, Row};
use peers::ServicePort;

use crate::driver::{PublishesPorts, SpansHosts};
use crate::model::{Endpoint, IngressPort, Mapping, Network, Sandbox};
use crate::ports::ingress_mappings;
use crate::state::{DesiredRows, LocalTasks, ServiceKey, State};

const ANY: [IpAddr; 2] = [
    IpAddr::V4(Ipv4Addr::UNSPECIFIED),
    IpAddr::V6(Ipv6Addr::UNSPECIFIED),
];

/// Rows of the ingress sandbox, for the published ports of these services. With `all`, the rows of the sandbox itself are
/// included.
pub(super) fn ingress_rows(
    state: &State,
    network: &Network,
    driver: &dyn SpansHosts,
    local: &LocalTasks,
    keys: &BTreeSet<ServiceKey>,
    all: bool,
) -> BTreeMap<String, DesiredRows> {
    let mut desired = BTreeMap::new();
    let Some(sandbox) = IngressSandbox::find(state, network) else {
        return desired;
    };
    let (outside, ns) = (&sandbox.outside, &sandbox.ns);
    if all {
        let subnets: Vec<IpNet> = network.pools.iter().map(|p| p.subnet).collect();
        let mut rows = driver.ingress_sandbox_rows(network, sandbox.inside, outside, ns);
        if state
            .ingress_sandbox()
            .is_some_and(Sandbox::relays_ipv6_clients)
        {
            rows.extend(driver.relayed_client_rows(ns));
        }
        rows.extend(
            sandbox
                .host
                .masquerade_rows(sandbox.bridge, outside, &subnets),
        );
        desired.insert(format!("mesh/{}", network.id), DesiredRows::new(rows));
    }
    let published = |key: &&ServiceKey| matches!(key, ServiceKey::PublishedPorts(_));
    for key in keys.iter().filter(published) {
        let mut of_service = DesiredRows::default();
        for mut port in state.ingress_ports(&network.id, local, key) {
            let is_reachable = |task: &IpAddr| outside.address(task.is_ipv6()).is_some();
            port.backends.retain(|task, _| is_reachable(task));
            port.proxied
                .retain(|task, _| port.backends.contains_key(task));
            of_service.rows.extend(sandbox.publish_rows(&port));
            for v6 in [false, true] {
                let here = sandbox.local_tasks(state, &port, local.of(key), v6);
                let total = port.backends.keys().filter(|t| t.is_ipv6() == v6).count();
                let targets: Vec<IpAddr> = here.values().copied().collect();
                let rows =
                    sandbox
                        .host
                        .local_task_rows(&port.protocol, port.first, &targets, total);
                of_service.rows.extend(rows);
                port.local.extend(here.keys());
            }
            let rows = driver.ingress_port_rows(network, &port, outside, ns);
            of_service.rows.extend(rows.own);
            for (name, rows) in rows.shared {
                // They stay as long as the sandbox, because another service is likely to need them again.
                let owner = format!("mesh/{}/{name}", network.id);
                desired.insert(owner, DesiredRows::new(rows));
            }
            // A port that is bound to some addresses remains free at the others.
            if port.bind.is_none() {
                let range = (port.protocol, port.first, port.last);
                of_service.ports.insert(range);
            }
        }
        desired.insert(key.owner(&network.id), of_service);
    }
    desired
}

/// Rows of a task on the ingress network, which receives packets of its service's published ports.
pub(super) fn ingress_task_rows(
    state: &State,
    sandbox: &Sandbox,
    network: &Network,
    endpoint: &Endpoint,
    ns: &Ns,
) -> Vec<Row> {
    let ports = endpoint.service.as_ref().map(|s| &s.ingress_ports[..]);
    let (Some(ports), Some(driver)) = (ports, state.tunnel_driver(network)) else {
        return Vec::new();
    };
    let overlapping = |at: &Endpoint, v6: bool, ports: &[Mapping]| {
        let others = sandbox
            .endpoints
            .iter()
            .filter(|e| e.id != at.id && !e.is_gateway);
        let addresses = others.filter_map(|other| other.address(v6));
        Vec::from_iter(
            addresses
                .flat_map(|other| driver.overlapping_client_rows(&at.ifname, other, ports, ns)),
        )
    };
    let rows_at = |own: IpNet| {
        let v6 = own.addr().is_ipv6();
        let gateway = state.gateway_of(sandbox, v6);
        let gateway = gateway.and_then(|(e, _)| e.address(v6));
        let reply_from = gateway.unwrap_or(own).addr();
        let reply_from = state.host.egress_chains.then_some(reply_from);
        let ports = ingress_mappings(ports, own.addr());
        let mut rows = driver.ingress_task_rows(network, endpoint, own, &ports, reply_from, ns);
        rows.extend(overlapping(endpoint, v6, &ports));
        rows
    };
    let mut rows: Vec<Row> = endpoint.addresses().flat_map(rows_at).collect();
    if let Some(gateway) = sandbox.endpoints.iter().find(|e| e.is_gateway)
        && let Ok(bridge) = state.network(&gateway.network)
    {
        let direct = Vec::from_iter(direct_ports(sandbox).cloned());
        for own in gateway.ips() {
            let ports = ingress_mappings(&direct, own);
            rows.extend(driver.direct_task_rows(bridge, gateway, own, &ports, ns, &state.host));
            rows.extend(overlapping(gateway, own.is_ipv6(), &ports));
        }
    }
    if sandbox.spec.may_relax_conntrack {
        // The client of a task that is gone gets its reset from another task. Strict conntrack would take its packet for invalid
        // there if it remembers an earlier connection from the same port, and the task's filter would drop it.
        rows.push(Row::Sysctl {
            ns: ns.clone(),
            key: "net/netfilter/nf_conntrack_tcp_be_liberal".into(),
            value: "1".into(),
        });
    }
    if state.host.unsupported.demux_after_nat {
        // It applies to IPv6 too.
        rows.push(Row::Sysctl {
            ns: ns.clone(),
            key: "net/ipv4/ip_early_demux".into(),
            value: "0".into(),
        });
    }
    rows.sort();
    rows.dedup();
    rows
}

/// Returns the routing mesh's ports that a task also translates on `docker_gwbridge`. A port number
/// that one of its host-mode ports leads to is taken there.
pub(super) fn direct_ports(sandbox: &Sandbox) -> impl Iterator<Item = &ServicePort> {
    let services = sandbox.endpoints.iter().filter_map(|e| e.service.as_ref());
    let ports = services.flat_map(|service| &service.ingress_ports);
    ports.filter(move |port| {
        !sandbox.mappings.iter().any(|mapping| {
            mapping.protocol == port.protocol
                && (mapping.target..=mapping.last_target()).contains(&port.published)
        })
    })
}

/// This node's ingress sandbox. Packets enter it from the host by `docker_gwbridge`.
struct IngressSandbox<'a> {
    inside: &'a Endpoint,
    /// The endpoint on `docker_gwbridge`, with addresses only of the families that the routing mesh has.
    outside: Endpoint,
    ns: Ns,
    bridge: &'a Network,
    host: &'a dyn PublishesPorts,
}

impl<'a> IngressSandbox<'a> {
    fn find(state: &'a State, network: &Network) -> Option<Self> {
        let sandbox = state.ingress_sandbox()?;
        let (inside, ns) = (sandbox.endpoint_on(&network.id)?, sandbox.ns()?);
        let outside = sandbox.endpoints.iter().find(|e| e.is_gateway)?;
        let firewall = &state.host.firewall;
        let bridge = state.network(&outside.network).ok()?;
        Some(Self {
            inside,
            outside: Endpoint {
                ipv4: outside
                    .ipv4
                    .filter(|_| inside.ipv4.is_some() && firewall.ipv4),
                ipv6: outside
                    .ipv6
                    .filter(|_| inside.ipv6.is_some() && firewall.ipv6),
                ..outside.clone()
            },
            ns,
            bridge,
            host: state.driver(bridge).ok()?.ports()?,
        })
    }

    /// Rows that lead from the host's port to the same port of the sandbox.
    fn publish_rows(&self, port: &IngressPort) -> Vec<Row> {
        let mappings = ANY.map(|host_ip| Mapping {
            protocol: port.protocol.clone(),
            target: port.first,
            host_ip,
            host_port: Some(port.first),
            count: port.last - port.first + 1,
        });
        let (host, bridge, outside) = (self.host, self.bridge, &self.outside);
        match &port.bind {
            Some(bind) => host.publish_bound_rows(bridge, outside, &mappings[0], bind),
            None => host.publish_rows(bridge, outside, &mappings),
        }
    }

    /// Finds the tasks that the host can reach without the sandbox, like containers with a published port. Returns the address of each
    /// on `docker_gwbridge`, by its address on the ingress network.
    fn local_tasks(
        &self,
        state: &State,
        port: &IngressPort,
        tasks: &[(&Sandbox, &Endpoint)],
        v6: bool,
    ) -> BTreeMap<IpAddr, IpAddr> {
        let has_options = port.masquerade || port.sticky || port.bind.is_some();
        if has_options || port.first != port.last || !port.proxied.is_empty() {
            return BTreeMap::new();
        }
        let reached = tasks.iter().filter_map(|(sandbox, endpoint)| {
            let task = endpoint.address(v6)?.addr();
            let is_this =
                |p: &ServicePort| p.protocol == port.protocol && p.published == port.first;
            // Its answers take its default route.
            let (gateway, _) = state.gateway_of(sandbox, v6)?;
            let is_reached = gateway.is_gateway
                && port.backends.contains_key(&task)
                && direct_ports(sandbox).any(is_this);
            is_reached.then_some((task, gateway.address(v6)?.addr()))
        });
        reached.collect()
    }
}
