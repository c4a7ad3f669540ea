//! Published ports of tasks that want a PROXY protocol header, which tells them the client's address.
//!
//! A relay, a process in the ingress sandbox, accepts connections in place of such a task and opens new ones with the header.
//!
//! ```text
//!   from a client    @relayed_ports   protocol, port ─► chain: one of the port's other tasks, or the relay
//!   from the relay   @relayed_v2      protocol, port ─► chain: one of the tasks that want this version of the header
//! ```
//! While a service is updated, some of its tasks may want a header and others not. Each gets what it wants. If the last
//! task of a version goes while the relay holds a connection for it, the relay takes one of the others.
//!
//! The relay's packet mark tells the header's version. It also identifies the client, so that sticky services stay sticky.

use std::collections::BTreeSet;
use std::net::IpAddr;

use cnm::model::IngressPort;
use cnm::{HEADER_BITS, mark, proxy_port};
use netstate::Row;
use netstate::nft::{BaseKind, Distribution, Field, Hook, Statement, Type, Value};
use peers::ProxyHeader;

use super::balancing::{self, slots};
use crate::nftables::{DROP, IpTable, base, differs, equals, goto, port_key, priority};

const FROM_CLIENTS: &str = "relayed_ports";

fn from_relay(header: ProxyHeader) -> String {
    format!("relayed_{header}")
}

/// Maps, and the chain for the relay's own packets.
pub fn sandbox_rows(table: &IpTable) -> Vec<Row> {
    let define = |map: &str| {
        let port = vec![Type::Protocol, Type::Port];
        table.map(map, port, vec![Type::Verdict])
    };
    let mut rows = vec![define(FROM_CLIENTS)];
    rows.extend(ProxyHeader::ALL.map(|header| define(&from_relay(header))));
    let lead = |header, find_chain: Vec<Statement>| {
        let (value, mask) = (mark(header), HEADER_BITS);
        [vec![Statement::MatchMark { value, mask }], find_chain].concat()
    };
    let with_header = |header| lead(Some(header), vec![find_chain_in(from_relay(header))]);
    let mut rules = Vec::from(ProxyHeader::ALL.map(with_header));
    let [_, single, range] = balancing::find_chain();
    rules.extend([single, range].map(|find_chain| lead(None, find_chain)));
    // Where no task is left, the sandbox refuses the connection. But the relay's own ports would
    // accept it.
    rules.extend(ProxyHeader::ALL.map(|header| {
        let own_port = equals(Field::ThDport, Value::Port(proxy_port(header)));
        vec![differs(Field::MetaMark, Value::Mark(0)), own_port, DROP]
    }));
    let output = base(BaseKind::Nat, Hook::Output, priority::DSTNAT);
    rows.extend(table.base_chain("own", output, rules));
    rows
}

/// The statement that leads a client's packet to its port's chain.
pub fn find_chain() -> Statement {
    find_chain_in(FROM_CLIENTS.into())
}

fn find_chain_in(map: String) -> Statement {
    Statement::Vmap {
        key: vec![Field::L4Proto, Field::ThDport],
        map,
    }
}

/// The chains of one port; relayed ports are never part of a range. `relay`: the address where the relay listens.
pub fn port_rows(
    table: &IpTable,
    port: &IngressPort,
    tasks: &BTreeSet<IpAddr>,
    relay: IpAddr,
) -> Vec<Row> {
    let distribution = |client: Field| match port.sticky {
        true => Distribution::Hash(client),
        false => Distribution::Random,
    };
    let lead = |map: &str, chain: &str| {
        let key = port_key(&port.protocol, port.first);
        table.entry(map, key, goto(chain))
    };
    // The relay gets the slots of the tasks that it stands for, and so the same share of connections.
    let target = |task: IpAddr| match port.proxied.get(&task) {
        None => vec![Value::Ip(task), Value::Port(port.first)],
        Some(header) => vec![Value::Ip(relay), Value::Port(proxy_port(*header))],
    };
    let chain = format!("{}-{}", port.protocol, port.first);
    let targets = slots(port, tasks).into_iter().map(target).collect();
    let mut rows = vec![lead(FROM_CLIENTS, &chain)];
    let by_client = distribution(table.saddr);
    rows.extend(chain_rows(table, &chain, by_client, targets));
    for header in ProxyHeader::ALL {
        let wants = |task: &&IpAddr| port.proxied.get(task) == Some(&header);
        let tasks: BTreeSet<IpAddr> = tasks.iter().filter(wants).copied().collect();
        if !tasks.is_empty() {
            let chain = format!("{chain}-{header}");
            let targets = slots(port, &tasks).into_iter();
            let targets = targets.map(|task| vec![Value::Ip(task)]).collect();
            rows.push(lead(&from_relay(header), &chain));
            let by_client = distribution(Field::MetaMark);
            rows.extend(chain_rows(table, &chain, by_client, targets));
        }
    }
    rows
}

/// A chain that leads each connection to one of the targets, which are addresses, or addresses and ports.
fn chain_rows(
    table: &IpTable,
    chain: &str,
    distribution: Distribution,
    targets: Vec<Vec<Value>>,
) -> Vec<Row> {
    let has_port = targets.first().is_some_and(|target| target.len() > 1);
    let mut types = vec![table.address];
    types.extend(has_port.then_some(Type::Port));
    let translate = Statement::DnatBalanced {
        key: Vec::new(),
        distribution,
        targets: targets.len() as u32,
        map: chain.into(),
    };
    let mut rows = vec![table.map(chain, vec![Type::Mark], types)];
    rows.extend(table.chain(chain, vec![vec![translate]]));
    let targets = (0..).zip(targets);
    rows.extend(targets.map(|(slot, target)| table.entry(chain, vec![Value::Mark(slot)], target)));
    rows
}
