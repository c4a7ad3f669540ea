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

/// The hash buckets of a route's group. Each task needs one.
const BUCKETS: u16 = 64;
/// For a service with more tasks. Such a group takes 128 KiB in the kernel.
const MANY_BUCKETS: u16 = 4096;
/// Without a table of [flows](routed_flows), a flow keeps its task only because a bucket does not move until it is idle for so long.
const IDLE_SECONDS: u16 = 10;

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
        // The buckets of a busy service are never idle, so a new task would get none.
        let has_flows = routed_flows::table(network, host, address.is_ipv6()).is_some();
        let idle_seconds = if has_flows { 0 } else { IDLE_SECONDS };
        rows.extend(route_rows(
            &ns,
            &segment.bridge(),
            address,
            &direct,
            idle_seconds,
        ));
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
fn route_rows(
    ns: &Ns,
    link: &str,
    service: IpAddr,
    backends: &[IpAddr],
    idle_seconds: u16,
) -> Vec<Row> {
    // The short form of an address is unique in the network, so it serves as the nexthop's id.
    let (group, buckets) = if backends.len() <= BUCKETS.into() {
        (short_address(service), BUCKETS)
    } else {
        (large_group(service), MANY_BUCKETS)
    };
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
            buckets,
            idle_seconds,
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

/// The id of a service's group with [`MANY_BUCKETS`]. It lies above the short addresses, and has the last 27 bits of the service's.
fn large_group(service: IpAddr) -> u32 {
    let first = if service.is_ipv6() {
        0xf800_0000
    } else {
        0xf000_0000
    };
    first | (short_address(service) & 0x07ff_ffff)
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
