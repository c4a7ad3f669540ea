//! Leads connections to a service's published port straight to its tasks on this host, past the ingress sandbox.
//!
//! ```text
//!   @services   protocol, port         ─► chain
//!   one-of-10   a chain that draws one of ten slots: the service has ten tasks, on all nodes together
//!   @task_slots protocol, port, slot   ─► address of a task on this host, and the same port
//! ```
//! The slots of tasks on other nodes have no entry. Their connections go on to the next rule, and so to the ingress sandbox.
//!
//! Packets keep the published port until they are in the task's namespace. So an administrator's
//! rules at the forward hook see the same port, whichever task a connection goes to.

use std::net::IpAddr;

use cnm::driver::Host;
use netstate::Row;
use netstate::nft::{Distribution, Field, Statement, Type, Value, Verdict};

use super::sets::{BRIDGES, INGRESS, PUBLISHED, host_table};
use crate::nftables::{IpTable, not_in_set, not_in_subnet, port_key};

const SERVICES: &str = "services";
const TASKS: &str = "task_slots";

pub(super) fn maps(table: &IpTable) -> [Row; 2] {
    let port = vec![Type::Protocol, Type::Port];
    let slot = vec![Type::Protocol, Type::Port, Type::Mark];
    [
        table.map(SERVICES, port, vec![Type::Verdict]),
        table.map(TASKS, slot, vec![table.address, Type::Port]),
    ]
}

/// Clients in containers and on the loopback address need the sandbox, which replaces their address: otherwise a task could not reach
/// itself. So do clients whose network overlaps the ingress network, because one of them may have the task's own address.
pub(super) fn translate(table: &IpTable, host: &Host) -> Vec<Statement> {
    let mut rule = vec![
        not_in_set(&[Field::IifName], BRIDGES),
        not_in_subnet(table.saddr, table.loopback),
    ];
    if !host.is_plugin {
        rule.push(not_in_set(&[table.saddr], INGRESS));
    }
    rule.push(Statement::Vmap {
        key: vec![Field::L4Proto, Field::ThDport],
        map: SERVICES.into(),
    });
    rule
}

/// `tasks` have one IP family. `total` also counts those on other nodes.
pub fn rows(protocol: &str, port: u16, tasks: &[IpAddr], total: usize) -> Vec<Row> {
    let Some(first) = tasks.first() else {
        return Vec::new();
    };
    let (table, chain) = (host_table(first.is_ipv6()), format!("one-of-{total}"));
    let draw = Statement::DnatBalanced {
        key: vec![Field::L4Proto, Field::ThDport],
        distribution: Distribution::Random,
        targets: total as u32,
        map: TASKS.into(),
    };
    let mut rows = table.chain(&chain, vec![vec![draw]]);
    let jump = vec![Value::Verdict(Verdict::Jump(chain))];
    rows.push(table.entry(SERVICES, port_key(protocol, port), jump));
    for (slot, task) in (0..).zip(tasks) {
        let slot = [port_key(protocol, port), vec![Value::Mark(slot)]].concat();
        let to = vec![Value::Ip(*task), Value::Port(port)];
        let open = [vec![Value::Ip(*task)], port_key(protocol, port)].concat();
        rows.extend([table.entry(TASKS, slot, to), table.element(PUBLISHED, open)]);
    }
    rows
}
