//! Rows of one published port, or of a range of ports, in the ingress sandbox.

use std::collections::BTreeSet;
use std::net::IpAddr;

use cnm::driver::IngressRows;
use cnm::model::{Endpoint, IngressPort};
use netstate::Ns;

use super::sandbox::ingress_table;
use super::{balancing, masquerade, proxy_protocol};

/// `outside`: the ingress sandbox's endpoint on `docker_gwbridge`.
pub fn rows(port: &IngressPort, outside: &Endpoint, ns: &Ns) -> IngressRows {
    let mut rows = IngressRows::default();
    for sandbox in outside.addresses().map(|a| a.addr()) {
        let table = ingress_table(ns, sandbox.is_ipv6());
        let tasks = port.backends.keys().filter(|b| b.is_ipv6() == table.v6);
        let tasks: BTreeSet<IpAddr> = tasks.copied().collect();
        if tasks.is_empty() {
            continue;
        }
        rows.own.extend(masquerade::port_rows(&table, port, &tasks));
        if tasks.iter().any(|task| port.proxied.contains_key(task)) {
            let relayed = proxy_protocol::port_rows(&table, port, &tasks, sandbox);
            rows.own.extend(relayed);
        } else {
            let slots = balancing::slots(port, &tasks);
            rows.own.extend(balancing::port_rows(&table, port, &slots));
            let count = slots.len() as u32;
            let (name, chain) = balancing::chain_rows(&table, port.sticky, count);
            rows.shared.insert(name, chain);
            let remote = tasks.difference(&port.local).count() as u32;
            if (1..tasks.len() as u32).contains(&remote) {
                rows.own.push(balancing::remote_row(&table, port, remote));
                rows.shared
                    .extend([balancing::chain_rows(&table, false, remote)]);
            }
        }
    }
    rows
}
