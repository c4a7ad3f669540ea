//! Spreads the connections to a published port over its tasks.
//!
//! ```text
//!   @ports      protocol, port         ─► balancer: the number of slots and how one is drawn
//!   @choices    balancer               ─► chain
//!   any-10      a chain that draws one of ten slots at random
//!   sticky-256  a chain that draws one of 256 slots by the client's address
//!   @tasks      protocol, port, slot   ─► task
//! ```
//! A published port is a few map entries, and a change of its tasks changes only these. The chains are shared by all ports with
//! as many slots, because a new chain is expensive: the kernel then checks all chains that lead to it.
//!
//! Tasks on this node have the last slots. The host has already given them their share of the clients from outside, so for these
//! clients `@remote_ports` names a balancer with fewer slots.

use std::collections::BTreeSet;
use std::net::IpAddr;

use cnm::model::IngressPort;
use netstate::nft::{Distribution, Field, Statement, Type, Value};
use netstate::{Row, assign_slots};

use crate::nftables::{IpTable, goto, port_key};

/// The maps of ports and of their tasks. Port ranges have maps of their own.
const SINGLE: (&str, &str) = ("ports", "tasks");
const RANGES: (&str, &str) = ("port_ranges", "range_tasks");
const REMOTE: &str = "remote_ports";
const BALANCERS: &str = "choices";

/// Marks the balancers that draw by the client's address.
const STICKY: u32 = 1 << 31;

/// Slots of a sticky port, unless it has so many tasks that each would get fewer than [`MIN_STICKY_SLOTS_PER_TASK`].
const STICKY_SLOTS: u32 = 256;
const MIN_STICKY_SLOTS_PER_TASK: u32 = 4;

pub fn maps(table: &IpTable) -> Vec<Row> {
    let port = || vec![Type::Protocol, Type::Port];
    let slot = || vec![Type::Protocol, Type::Port, Type::Mark];
    let task = || vec![table.address];
    vec![
        table.map(BALANCERS, vec![Type::Mark], vec![Type::Verdict]),
        table.map(REMOTE, port(), vec![Type::Mark]),
        table.map(SINGLE.0, port(), vec![Type::Mark]),
        table.map(SINGLE.1, slot(), task()),
        table.interval_map(RANGES.0, port(), vec![Type::Mark]),
        table.interval_map(RANGES.1, slot(), task()),
    ]
}

/// Statements that lead a packet to its port's chain: for remote tasks only, for single ports and for ranges. They use the packet mark
/// as a variable.
pub fn find_chain() -> [Vec<Statement>; 3] {
    [REMOTE, SINGLE.0, RANGES.0].map(|ports| {
        vec![
            Statement::SetMetaMarkFromMap {
                key: vec![Field::L4Proto, Field::ThDport],
                map: ports.into(),
            },
            Statement::Vmap {
                key: vec![Field::MetaMark],
                map: BALANCERS.into(),
            },
        ]
    })
}

/// The task of each slot.
///
/// Normally every task has one slot. A sticky port draws the slot by the client's address, and rendezvous hashing assigns the
/// slots to tasks. So all nodes choose the same task for a client, and a task that comes or goes moves only its own clients.
pub fn slots(port: &IngressPort, tasks: &BTreeSet<IpAddr>) -> Vec<IpAddr> {
    if !port.sticky {
        let mut slots: Vec<IpAddr> = tasks.iter().copied().collect();
        slots.sort_by_key(|task| port.local.contains(task));
        return slots;
    }
    let needed = (tasks.len() as u32).saturating_mul(MIN_STICKY_SLOTS_PER_TASK);
    assign_slots(tasks, needed.next_power_of_two().max(STICKY_SLOTS))
}

/// The map entries of a port. `slots`: the task of each slot.
pub fn port_rows(table: &IpTable, port: &IngressPort, slots: &[IpAddr]) -> Vec<Row> {
    let is_range = port.first != port.last;
    let (ports_map, tasks_map) = if is_range { RANGES } else { SINGLE };
    let entry = |map, slot: &[Value], data| {
        let key = |number| [&port_key(&port.protocol, number), slot].concat();
        match is_range {
            true => table.interval_entry(map, key(port.first), key(port.last), data),
            false => table.entry(map, key(port.first), data),
        }
    };
    let balancer = balancer(port.sticky, slots.len() as u32);
    let mut rows = vec![entry(ports_map, &[], vec![balancer])];
    rows.extend((0..).zip(slots).map(|(slot, task)| {
        let task = vec![Value::Ip(*task)];
        entry(tasks_map, &[Value::Mark(slot)], task)
    }));
    rows
}

/// The map entry that leads clients from outside to the first `slots` slots only.
pub fn remote_row(table: &IpTable, port: &IngressPort, slots: u32) -> Row {
    let key = port_key(&port.protocol, port.first);
    table.entry(REMOTE, key, vec![balancer(false, slots)])
}

/// The chain that draws one of `slots` slots, and a name for it that is unique in the namespace.
pub fn chain_rows(table: &IpTable, sticky: bool, slots: u32) -> (String, Vec<Row>) {
    let (chain, distribution) = match sticky {
        true => (format!("sticky-{slots}"), Distribution::Hash(table.saddr)),
        false => (format!("any-{slots}"), Distribution::Random),
    };
    let translate = [SINGLE, RANGES].map(|(_, tasks)| {
        vec![Statement::DnatBalanced {
            key: vec![Field::L4Proto, Field::ThDport],
            distribution,
            targets: slots,
            map: tasks.into(),
        }]
    });
    let mut rows = table.chain(&chain, translate.into());
    rows.push(table.entry(BALANCERS, vec![balancer(sticky, slots)], goto(&chain)));
    (format!("{}/{chain}", table.table.family), rows)
}

fn balancer(sticky: bool, slots: u32) -> Value {
    Value::Mark(if sticky { STICKY | slots } else { slots })
}
