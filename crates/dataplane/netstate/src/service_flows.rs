//! The flows that load balancing has led to a task: resets those of tasks that are gone, and counts those for which a table had no room.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, SocketAddr};

use crate::challenge::challenge;
use crate::desired::Desired;
use crate::kernel::Kernel;
use crate::namespaces::Namespace;
use crate::netlink::Protocol;
use crate::nftables::{messages, read};
use crate::row::key::{Key, NftItem};
use crate::row::nft::{Element, Family, Set, Table, Type, Value};
use crate::row::{Mac, Ns, Row};
use crate::sock_diag::{self, TCP};

/// A transaction fails if one of its entries has just expired. So each deletes few of them, and the rest is listed again.
const DELETIONS_AT_ONCE: usize = 32;
const ATTEMPTS: usize = 8;

const ROUTER_TABLE: &str = "pontoon-routed";
/// The table in which a task translates routed packets. Its counters count those for whose flow it had no room.
pub const TASK_TABLE: &str = "pontoon-service";

/// Addresses of one network that no endpoint has any more.
pub struct GoneAddresses {
    pub addresses: BTreeSet<IpAddr>,
    /// The network's numbers in [`Row::Service`].
    pub networks: Vec<u32>,
    /// The namespace that may have [`routed_flows`].
    pub router: Ns,
}

/// Returns the map from client, service, protocol, client's port and service's port to the task of a routed flow.
/// It holds 65,535 flows. The counters in its table count the packets for which it had no room.
pub fn routed_flows(ns: &Ns, v6: bool) -> Set {
    let address = if v6 { Type::Ipv6 } else { Type::Ipv4 };
    Set {
        table: Table {
            ns: ns.clone(),
            family: if v6 { Family::Ip6 } else { Family::Ip },
            name: ROUTER_TABLE.into(),
        },
        name: "flows".into(),
        key: vec![address, address, Type::Protocol, Type::Port, Type::Port],
        data: Some(vec![address]),
        interval: false,
        timeout: Some(60),
    }
}

/// Returns the set with the MACs of the containers on Docker's nodes. The [fast path](Row::FastPath) leaves the packets between these
/// and [self-managed](Row::SelfManaged) containers to the bridge.
pub fn docker_macs(ns: &Ns) -> Set {
    Set {
        table: Table {
            ns: ns.clone(),
            family: Family::Bridge,
            name: ROUTER_TABLE.into(),
        },
        name: "docker_macs".into(),
        key: vec![Type::Mac],
        data: None,
        interval: false,
        timeout: None,
    }
}

pub fn is_on_docker(desired: &Desired, ns: &Ns, mac: Mac) -> bool {
    let set = docker_macs(ns);
    let element = NftItem::Element(set.name, vec![Value::Mac(mac)], None);
    desired.get(&Key::nft(&set.table, element)).is_some()
}

fn declared_maps(desired: &Desired, ns: &Ns) -> Vec<Set> {
    let mut maps = vec![routed_flows(ns, false), routed_flows(ns, true)];
    maps.retain(|map| desired.get(&Row::NftSet(map.clone()).key()).is_some());
    maps
}

/// Lists the tables that count overflows, if the namespace has them.
fn counting_tables(ns: &Ns) -> Vec<Table> {
    let mut tables = Vec::new();
    for name in [ROUTER_TABLE, TASK_TABLE] {
        tables.extend([Family::Ip, Family::Ip6].map(|family| Table {
            ns: ns.clone(),
            family,
            name: name.into(),
        }));
    }
    tables
}

impl Kernel {
    /// Goes on after an error, and returns the first one.
    pub fn reset_service_flows(
        &mut self,
        desired: &Desired,
        gone: &GoneAddresses,
    ) -> io::Result<()> {
        let mut result = Ok(());
        for map in declared_maps(desired, &gone.router) {
            let router = self
                .namespaces
                .get(&gone.router)
                .map_err(io::Error::other)?;
            result = result.and(reset_routed(router, &map, &gone.addresses));
        }
        let namespaces = desired.namespaces();
        let mut self_managed = BTreeMap::new();
        for ns in namespaces.iter().filter(|ns| desired.is_self_managed(ns)) {
            if let Ok(cookie) = self.netns_cookie(ns) {
                self_managed.insert(cookie, ns);
            }
        }
        let Some(balancer) = &self.balancer else {
            return result;
        };
        for (ns, backends) in
            balancer.take_callers(&gone.networks, &gone.addresses, self_managed)?
        {
            let caller = self.namespaces.get(&ns).map_err(io::Error::other);
            let socket = caller.and_then(|caller| caller.socket(Protocol::SockDiag));
            result =
                result.and(socket.and_then(|mut socket| sock_diag::abort(&mut socket, &backends)));
        }
        result
    }

    /// Returns how often each table has had no room for a flow, by a description of the table.
    pub fn service_overflows(&mut self, desired: &Desired) -> BTreeMap<String, u64> {
        let mut counts = BTreeMap::new();
        if let Some(count) = self
            .balancer
            .as_ref()
            .and_then(|balancer| balancer.overflows())
        {
            counts.insert("sockets".to_owned(), count);
        }
        for table in desired.namespaces().iter().flat_map(counting_tables) {
            if desired.get(&Row::NftTable(table.clone()).key()).is_some()
                && let Ok(namespace) = self.namespaces.get(&table.ns)
                && let Ok(mut socket) = namespace.socket(Protocol::Netfilter)
                && let Ok(count @ 1..) = read::counted_packets(&mut socket, &table)
            {
                *counts
                    .entry(format!("routed flows in {}", table.ns))
                    .or_default() += count;
            }
        }
        counts
    }
}

fn reset_routed(router: &mut Namespace, map: &Set, gone: &BTreeSet<IpAddr>) -> io::Result<()> {
    let is_lost = |flow: &&Element| match (flow.data.as_deref(), &flow.key[..]) {
        // A packet that passes while its flow is deleted brings the entry back, with the service's address as its task.
        (Some([Value::Ip(task)]), [_, Value::Ip(service), ..]) => {
            gone.contains(task) || task == service
        }
        _ => false,
    };
    for attempt in 0..ATTEMPTS {
        let flows = read::dynamic_elements(router.netfilter()?, map).map_err(|nack| nack.errno)?;
        let lost = Vec::from_iter(flows.iter().filter(is_lost));
        // The kernel resumes a dump by position, so one dump can skip entries while others expire.
        if lost.is_empty() && attempt > 0 {
            return Ok(());
        }
        for some in lost.chunks(DELETIONS_AT_ONCE) {
            let deletions = messages::elements(map, some, false).map_err(io::Error::other)?;
            let transaction =
                messages::transaction(deletions.into_iter().map(|(message, _)| message));
            if router.netfilter()?.transact(&transaction).is_ok() {
                challenge(
                    router,
                    &Vec::from_iter(some.iter().filter_map(|flow| tcp_ends(flow))),
                )?;
            }
        }
    }
    Err(io::Error::other(format!(
        "some entries of {map} cannot be deleted"
    )))
}

fn tcp_ends(flow: &Element) -> Option<(SocketAddr, SocketAddr)> {
    let [
        Value::Ip(client),
        Value::Ip(service),
        Value::Protocol(TCP),
        Value::Port(from),
        Value::Port(to),
    ] = flow.key[..]
    else {
        return None;
    };
    Some(((client, from).into(), (service, to).into()))
}
