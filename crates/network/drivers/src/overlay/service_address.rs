//! Service addresses (virtual IPs): how a connection to a service reaches one of its tasks.
//!
//! ```text
//!   at connect   the container's socket connects to a task's address instead (a BPF program)
//!   by route     the client's ARP request for the service is answered with the MAC of br0 ──► br0 routes the packet to a task
//!                ──► the task puts its own address in the service's place, and answers the client directly (`service_task.rs`)
//! ```
//! The first way is for TCP and UDP sockets, on hosts that support it. The second is for everything else: ping, SCTP, packets
//! that a container forwards, and other hosts. It is also for self-managed containers, whose own rules have to see the service's address.
//! Only these are [routed to tasks on Docker's nodes](super::docker_tasks).

use std::collections::BTreeSet;
use std::net::IpAddr;

use cnm::driver::Host;
use cnm::model::{Network, Pool, Service, short_address};
use netstate::{BalancePolicy, Nexthop, NexthopGroup, Ns, Row, assign_slots};

use super::routed_flows::router_rows;
use super::segments::{self, namespace};
use super::{docker_tasks, floating_addresses, routed_flows};
use crate::rows::sysctl;

pub fn rows(network: &Network, service: &Service, host: &Host) -> Vec<Row> {
    let address = service.address;
    let Some(segment) = segments::of_address(network, address) else {
        tracing::debug!(network = %network.id, %address, "ignoring service: its address is in none of the network's subnets");
        return Vec::new();
    };
    let tasks = BTreeSet::from_iter(service.backends.keys().copied());
    let slots = if service.policy == BalancePolicy::Sticky {
        assign_slots(&tasks, routed_flows::STICKY_SLOTS)
    } else {
        Vec::from_iter(tasks.iter().copied())
    };
    let mut rows = routed_flows::service_rows(network, service, &slots, host);
    if service.backends.is_empty() {
        // Nothing listens in this namespace, so its kernel refuses each connection.
        rows.push(Row::Address {
            ns: namespace(network),
            link: segment.bridge(),
            address: address.into(),
        });
        return rows;
    }
    if host.socket_balancing {
        rows.push(Row::Service {
            network: segment.vni,
            address,
            backends: tasks,
            policy: service.policy,
        });
    }
    let direct = service.backends.iter().filter(|(_, direct)| **direct);
    let direct: Vec<IpAddr> = direct.map(|(backend, _)| *backend).collect();
    let ns = namespace(network);
    if !direct.is_empty() {
        rows.extend(route_rows(&ns, &segment.bridge(), address, &direct));
    }
    if !direct.is_empty() || docker_tasks::is_supported(network, host) {
        rows.extend(docker_tasks::service_rows(network, service, &slots, host));
        rows.extend(router_rows(&ns, &segment.bridge(), address.is_ipv6()));
        rows.push(Row::Neighbour {
            ns,
            link: segment.vxlan(),
            ip: address,
            mac: segment.bridge_mac(host.vtep),
        });
        rows.extend(floating_addresses::known_row(network, address, host));
    }
    rows
}

/// Routes packets for `service` to its backends, each connection to one of them.
fn route_rows(ns: &Ns, link: &str, service: IpAddr, backends: &[IpAddr]) -> Vec<Row> {
    // The short form of an address is unique in the network, so it serves as the nexthop's id.
    let group = short_address(service);
    let nexthop = |backend: &IpAddr| {
        Row::Nexthop(Nexthop {
            ns: ns.clone(),
            id: short_address(*backend),
            via: *backend,
            link: link.into(),
        })
    };
    let mut rows: Vec<Row> = backends.iter().map(nexthop).collect();
    rows.extend([
        Row::NexthopGroup(NexthopGroup {
            ns: ns.clone(),
            id: group,
            link: link.into(),
            members: backends.iter().map(|b| short_address(*b)).collect(),
        }),
        Row::MultipathRoute {
            ns: ns.clone(),
            dst: service.into(),
            group,
            link: link.into(),
        },
    ]);
    // Hash policy 1 includes the ports, so that a client's connections are spread over the backends.
    let family = if service.is_ipv6() { "ipv6" } else { "ipv4" };
    let hash_policy = format!("net/{family}/fib_multipath_hash_policy");
    rows.push(sysctl(ns, hash_policy, "1"));
    // Otherwise the kernel walks all routes whenever a group changes, to report those that use it.
    rows.push(sysctl(ns, "net/ipv4/nexthop_compat_mode", "0"));
    rows
}

/// Turns on balancing at connect for the sockets of a sandbox.
pub fn client_rows(network: &Network, sandbox: &Ns) -> Vec<Row> {
    let client = |pool: &Pool| {
        Some(Row::ServiceClients {
            ns: sandbox.clone(),
            subnet: pool.subnet.trunc(),
            network: segments::of_pool(network, pool)?.vni,
        })
    };
    network.pools.iter().filter_map(client).collect()
}
