//! Requests that a task sees from the ingress sandbox's address, not from the client's.
//!
//! * Requests to tasks that would not answer through the ingress sandbox, because their node does not support it (Docker's).
//! * Requests to ports whose service wants this.
//! * Requests from this node and its containers. Their addresses have no meaning on other nodes, so the host has replaced them
//!   by its own address on `docker_gwbridge`, and that has none either.

use std::collections::BTreeSet;
use std::net::IpAddr;

use cnm::model::IngressPort;
use ipnet::IpNet;
use netstate::Row;
use netstate::nft::{Field, Statement, Type, Value};

use crate::nftables::{IpTable, equals, in_set, in_subnet, port_key};

/// Addresses of tasks.
const TASKS: &str = "plain";
const PORTS: &str = "concealed";

pub fn sets(table: &IpTable) -> [Row; 2] {
    [
        table.set(TASKS, vec![table.address]),
        table.interval_set(PORTS, vec![Type::Protocol, Type::Port]),
    ]
}

/// `to`: the interface on the ingress network. `bridge`: the subnet of `docker_gwbridge`.
pub fn rules(table: &IpTable, to: &str, bridge: IpNet) -> Vec<Vec<Statement>> {
    let matches = [
        in_set(&[table.daddr], TASKS),
        in_set(&[Field::L4Proto, Field::ThDport], PORTS),
        in_subnet(table.saddr, bridge),
    ];
    let to = equals(Field::OifName, Value::Ifname(to.into()));
    let rules = matches.map(|matches| vec![to.clone(), matches, Statement::Masquerade]);
    rules.into()
}

/// `tasks`: the port's tasks in the table's address family.
pub fn port_rows(table: &IpTable, port: &IngressPort, tasks: &BTreeSet<IpAddr>) -> Vec<Row> {
    let unsupported = tasks
        .iter()
        .filter(|task| port.backends.get(task) == Some(&false));
    let mut rows: Vec<Row> = unsupported
        .map(|task| table.element(TASKS, vec![Value::Ip(*task)]))
        .collect();
    if port.masquerade {
        let key = |number| port_key(&port.protocol, number);
        rows.push(table.interval(PORTS, key(port.first), key(port.last)));
    }
    rows
}
