//! The chains of the firewall's table. They are the same for all networks: what differs is in the sets.

use std::net::IpAddr;

use cnm::driver::{Firewall, Host};
use netstate::nft::{BaseKind, Field, Hook, Statement, Value, Verdict};
use netstate::{LOOPBACK_REPLY_MARK, RELAY_PROBES, RELAYED_CLIENTS, Row};

use super::local_tasks;
use super::sets::{
    self, BRIDGES, CONCEALED, FLANNEL, HAIRPIN, INTERNAL, LINKS, MASQUERADE, PUBLISHED,
    PUBLISHED_RANGES, ROUTED, SAME_BRIDGE, SNAT, TRUSTED, UNPROTECTED,
};
use crate::nftables::{
    ACCEPT, DROP, IpTable, PortMap, base, differs, equals, in_set, in_subnet, not_in_set, priority,
    set_address,
};

/// Interfaces whose packets may have loopback addresses. On WSL, `loopback0` brings packets from Windows on the same machine.
const LOOPBACK_INTERFACES: [&str; 2] = ["lo", "loopback0"];
/// A chain of the IPv6 table, with a rule for each network.
const TO_GATEWAY: &str = "to_gateway";

pub(super) const FORWARD: &str = "forward";
pub(super) const PREROUTING: &str = "prerouting";
/// The chain for new connections to an address of the host.
const TO_HOST: &str = "to_host";

/// The table with all sets and chains. Every bridge network has these rows, so they stay until the last one is removed.
pub(super) fn rows(table: &IpTable, host: &Host) -> Vec<Row> {
    let firewall = &host.firewall;
    let mut rows = vec![Row::NftTable(table.table.clone())];
    rows.extend(sets::definitions(table));
    rows.extend(local_tasks::maps(table));
    if !host.is_plugin {
        rows.push(sets::ingress(table));
    }

    let filter = |hook, priority| base(BaseKind::Filter, hook, priority);
    let nat = |hook, priority| base(BaseKind::Nat, hook, priority);
    let raw = filter(Hook::Prerouting, priority::RAW);
    rows.extend(table.base_chain("raw", raw, protect_loopback(table)));
    let before_routing = nat(Hook::Prerouting, priority::DSTNAT);
    rows.extend(table.base_chain(PREROUTING, before_routing, translate_published(table, host)));
    let translated = filter(Hook::Prerouting, priority::FILTER);
    rows.extend(table.base_chain("loopback", translated, mark_loopback_replies(table)));
    if table.v6 {
        rows.extend(table.chain(TO_GATEWAY, Vec::new()));
    }
    if table.v6 && !host.unsupported.payload_writes {
        let delivered = filter(Hook::Input, priority::RAW);
        rows.extend(table.base_chain("to_loopback", delivered, restore_loopback(table)));
    }
    let from_host = nat(Hook::Output, priority::DSTNAT);
    rows.extend(table.base_chain("output", from_host, translate_published(table, host)));
    rows.extend(table.chain(TO_HOST, find_port(table, host)));
    rows.extend(table.chain(PUBLISHED, accept_published(table)));
    let forward = filter(Hook::Forward, priority::FILTER);
    rows.extend(table.base_chain(FORWARD, forward, filter_forwarded(table, firewall)));
    let after_routing = nat(Hook::Postrouting, priority::SRCNAT);
    rows.extend(table.base_chain("postrouting", after_routing, replace_source(table, host)));
    rows
}

/// Drops packets from the network that have a loopback address: ports published on 127.0.0.1 are for the host alone. This has
/// to happen before translation, which would hide the address from the kernel's own check.
fn protect_loopback(table: &IpTable) -> Vec<Vec<Statement>> {
    let drop = |field| {
        let not_from =
            LOOPBACK_INTERFACES.map(|name| differs(Field::IifName, Value::Ifname(name.into())));
        [&[in_subnet(field, table.loopback)][..], &not_from, &[DROP]].concat()
    };
    vec![drop(table.daddr), drop(table.saddr)]
}

/// Marks replies to the host's own connections. After [`protect_loopback`], only translated packets have such a destination.
///
/// With IPv4, the mark lets them pass the filter of [`Row::RouteLocalnet`]. IPv6 has no such setting, and with br_netfilter it
/// drops them right after this hook. So they carry their bridge's address until they are delivered.
fn mark_loopback_replies(table: &IpTable) -> Vec<Vec<Statement>> {
    let mut rule = vec![
        in_subnet(table.daddr, table.loopback),
        in_set(&[Field::IifName], BRIDGES),
        Statement::SetMetaMark(LOOPBACK_REPLY_MARK),
    ];
    if table.v6 {
        rule.push(Statement::Verdict(Verdict::Goto(TO_GATEWAY.into())));
    }
    vec![rule]
}

/// A bridge's part in [`mark_loopback_replies`] for IPv6.
pub(super) fn loopback_reply_row(table: &IpTable, bridge: Value, gateway: IpAddr) -> Row {
    let from = equals(Field::IifName, bridge);
    table.rule(TO_GATEWAY, 1, vec![from, set_address(table.daddr, gateway)])
}

fn restore_loopback(table: &IpTable) -> Vec<Vec<Statement>> {
    vec![vec![
        equals(Field::MetaMark, Value::Mark(LOOPBACK_REPLY_MARK)),
        in_set(&[Field::IifName], BRIDGES),
        set_address(table.daddr, table.loopback.addr()),
    ]]
}

/// Translates packets to published ports of the host.
///
/// The kernel does not forward those of a link-local IPv6 client, and tells it so. Without the translation, that client
/// would connect to the socket that reserves the port, and wait for ever.
fn translate_published(table: &IpTable, host: &Host) -> Vec<Vec<Statement>> {
    // One route lookup serves all maps.
    vec![vec![
        is_to_host(table, host),
        Statement::Verdict(Verdict::Jump(TO_HOST.into())),
    ]]
}

pub(super) fn is_to_host(table: &IpTable, host: &Host) -> Statement {
    if host.unsupported.fib[usize::from(table.v6)] {
        Statement::AddrtypeLocal
    } else {
        Statement::FibLocal {
            saddr: false,
            not: false,
        }
    }
}

fn find_port(table: &IpTable, host: &Host) -> Vec<Vec<Statement>> {
    let mut rules = Vec::new();
    for map in PortMap::ALL {
        // This map leads the ports of services to the ingress sandbox.
        if matches!(map, PortMap::AtAnyAddress) {
            rules.push(local_tasks::translate(table, host));
        }
        rules.push(vec![map.translate(table)]);
    }
    rules
}

fn accept_published(table: &IpTable) -> Vec<Vec<Statement>> {
    vec![
        vec![in_set(&table.destination(), PUBLISHED), ACCEPT],
        vec![
            in_set(&table.destination_in_ranges(), PUBLISHED_RANGES),
            ACCEPT,
        ],
    ]
}

/// These rules come before all others and cost each packet two lookups, so only internal networks bring them.
pub(super) fn internal_rows(table: &IpTable) -> [Row; 2] {
    let ends = [Field::IifName, Field::OifName];
    ends.map(|end| {
        table.rule(
            FORWARD,
            0,
            vec![
                in_set(&[end], INTERNAL),
                not_in_set(&ends, SAME_BRIDGE),
                DROP,
            ],
        )
    })
}

/// Decides which packets are forwarded to containers. [The module](super) lists the rules.
fn filter_forwarded(table: &IpTable, firewall: &Firewall) -> Vec<Vec<Statement>> {
    let if_published = || Statement::Verdict(Verdict::Jump(PUBLISHED.into()));
    let (from, to) = (Field::IifName, Field::OifName);

    let mut rules = vec![
        vec![Statement::CtEstablishedRelated, ACCEPT],
        vec![in_set(&[from, to], SAME_BRIDGE), ACCEPT],
    ];
    if let Some((value, mask)) = firewall.accept_mark {
        let marked = Statement::MatchMark { value, mask };
        rules.push(vec![marked, in_set(&[to], BRIDGES), ACCEPT]);
    }
    rules.extend(table.v6.then(accept_probes));
    let link = [vec![table.saddr], table.destination()].concat();
    let icmp = equals(Field::L4Proto, Value::Protocol(table.icmp));
    rules.extend([
        vec![Statement::CtStatusDnat, if_published()],
        vec![in_set(&link, LINKS), ACCEPT],
        vec![in_set(&[to], ROUTED), if_published()],
        vec![in_set(&[to], ROUTED), icmp, ACCEPT],
        vec![in_set(&[from], BRIDGES), in_set(&[to], BRIDGES), DROP],
        match firewall.direct {
            true => vec![in_set(&[to], BRIDGES), if_published()],
            false => vec![in_set(&[from, to], TRUSTED), if_published()],
        },
        vec![in_set(&[to], UNPROTECTED), ACCEPT],
        vec![in_set(&[from, table.saddr, table.daddr], FLANNEL), ACCEPT],
        vec![in_set(&[to], BRIDGES), DROP],
    ]);
    rules
}

/// Accepts the first packets of [relayed clients](super::relayed_clients), which are for no address that has a published port.
pub(super) fn accept_probes() -> Vec<Statement> {
    let probes = in_subnet(Field::Ip6Daddr, RELAY_PROBES.into());
    vec![probes, Statement::CtStatusDnat, ACCEPT]
}

/// Replaces source addresses that the other side could not answer.
fn replace_source(table: &IpTable, host: &Host) -> Vec<Vec<Statement>> {
    let to_bridge = || in_set(&[Field::OifName], BRIDGES);
    let to_outside = || not_in_set(&[Field::OifName], BRIDGES);
    let mut rules = Vec::new();
    if !table.v6 && !host.is_plugin {
        rules.push(vec![
            in_subnet(table.saddr, cnm::RELAY_SOURCES.into()),
            to_bridge(),
            Statement::SnatPrefix(RELAYED_CLIENTS.trunc()),
        ]);
    }
    rules.extend([
        // The host's own connections to 127.0.0.1 and ::1.
        vec![
            in_subnet(table.saddr, table.loopback),
            to_bridge(),
            Statement::Masquerade,
        ],
        // A container that calls a published port of its own network: the answer has to come back through the host, which
        // translates it. The rule matches addresses because the incoming interface is unknown where br_netfilter is loaded.
        vec![
            to_bridge(),
            in_set(&[table.saddr, table.daddr], HAIRPIN),
            Statement::CtStatusDnat,
            Statement::Masquerade,
        ],
        vec![
            in_set(&[Field::IifName], BRIDGES),
            in_set(&[table.daddr], CONCEALED),
            Statement::Masquerade,
        ],
        vec![
            in_set(&[table.saddr], MASQUERADE),
            to_outside(),
            Statement::Masquerade,
        ],
        vec![
            to_outside(),
            Statement::SnatMap {
                key: vec![table.saddr],
                map: SNAT.into(),
            },
        ],
    ]);
    rules
}
