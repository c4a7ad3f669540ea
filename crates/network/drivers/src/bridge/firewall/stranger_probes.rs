//! Leads a [`netstate::StrangerProbe`] through the host's input or forward rules, and notes whether it has passed.

use std::collections::BTreeMap;

use cnm::RelayedPort;
use cnm::driver::Host;
use netstate::nft::{BaseKind, Field, Hook, Statement, Type, Value};
use netstate::{ProbedHook, RELAYED_CLIENTS, Row};

use super::chains::{self, FORWARD, PREROUTING};
use super::receive_again::{self, FIRST, LAST, from_loopback};
use super::sets::host_table;
use crate::nftables::{ACCEPT, DROP, RETURN, base, equals, in_subnet, port_key, priority};

/// The containers of the relayed ports, which need not be published for IPv4.
const TARGETS: &str = "probed_ports";
const PASSED_SECONDS: u32 = 1;

/// `forwarded` are the ports for which probes can pass the forward hook.
pub fn rows(forwarded: &[&RelayedPort], host: &Host) -> Vec<Row> {
    let table = host_table(false);
    let is_probe = || in_subnet(table.saddr, RELAYED_CLIENTS.trunc().into());
    let has_ttl = |ttl| equals(Field::Ttl { v6: false }, Value::Protocol(ttl));
    let mut rows = chains::rows(&table, host);
    rows.extend(receive_again::rows(&table, host));
    rows.push(table.rule(PREROUTING, 0, vec![is_probe(), RETURN]));
    rows.push(table.rule(
        FORWARD,
        0,
        vec![is_probe(), Statement::CtStatusDnat, ACCEPT],
    ));
    let first = base(BaseKind::Filter, Hook::Prerouting, FIRST);
    let drop_stray = vec![from_loopback(), is_probe(), DROP];
    rows.extend(table.base_chain("stray_probes", first, vec![drop_stray]));

    let port = vec![Type::Protocol, Type::Port];
    rows.push(table.map(TARGETS, port, vec![table.address, Type::Port]));
    let targets = forwarded
        .iter()
        .map(|port| ((&port.protocol, port.at.port()), port.to));
    for ((protocol, port), to) in BTreeMap::from_iter(targets) {
        let target = vec![Value::Ip(to.ip()), Value::Port(to.port())];
        rows.push(table.entry(TARGETS, port_key(protocol, port), target));
    }
    let translate = vec![
        is_probe(),
        has_ttl(ProbedHook::Forward.ttl()),
        Statement::DnatMap {
            key: vec![Field::L4Proto, Field::ThDport],
            map: TARGETS.into(),
        },
    ];
    let before_other_nat = base(BaseKind::Nat, Hook::Prerouting, priority::DSTNAT - 1);
    rows.extend(table.base_chain("translate_probes", before_other_nat, vec![translate]));

    let before_gate = base(BaseKind::Filter, Hook::Input, LAST - 1);
    let before_source_nat = base(BaseKind::Filter, Hook::Postrouting, priority::SRCNAT - 1);
    for (hook, place, hops) in [
        (ProbedHook::Input, before_gate, 0),
        (ProbedHook::Forward, before_source_nat, 1),
    ] {
        let types = vec![table.address, Type::Protocol, Type::Port];
        rows.push(table.dynamic_set(hook.set(), types, PASSED_SECONDS));
        let remember = Statement::Remember {
            key: vec![table.saddr, Field::L4Proto, Field::ThSport],
            set: hook.set().into(),
        };
        let rules = vec![
            vec![is_probe(), has_ttl(hook.ttl() - hops), remember],
            vec![is_probe(), DROP],
        ];
        rows.extend(table.base_chain(&format!("note_{}", hook.set()), place, rules));
    }
    rows
}
