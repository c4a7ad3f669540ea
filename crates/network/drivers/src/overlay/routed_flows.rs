//! Keeps each flow that is [routed to a service](super::service_address) with its task, while other tasks come and go.
//!
//! ```text
//!   first packet   the route hashes it to a task ──► chain `learn` notes that task in @flows
//!   later ones     chain `steer` sends them to the noted task, past the route
//! ```
//! Answers do not pass here, so conntrack cannot do this. If the map is full, the route's hash decides each time.

use std::net::IpAddr;

use cnm::driver::Host;
use cnm::model::{Network, Scope};
use netstate::nft::{BaseKind, Field, Hook, Set, Statement, Value, Verdict};
use netstate::{Row, routed_flows};

use super::segments::namespace;
use crate::nftables::{
    ACCEPT, DROP, IpTable, base, equals, in_set, not_in_set, priority, protocol_number,
};

const SERVICES: &str = "services";
/// TCP connections that their client has closed.
const CLOSING: &str = "closing";

// How long an idle flow is kept, in seconds. IPVS keeps TCP for 900, and UDP for 300.
const OPEN: u32 = 3600;
const OPENING_OR_CLOSING: u32 = 60;
const UDP: u32 = 300;

const FIN: u8 = 1;
const SYN: u8 = 2;
const RST: u8 = 4;
const ECHO_REQUEST_V6: u8 = 128;

/// Returns `None` if the network has no services of this family, or the kernel cannot steer packets.
fn table(network: &Network, host: &Host, v6: bool) -> Option<(IpTable, Set)> {
    let has_family = network
        .pools
        .iter()
        .any(|pool| pool.subnet.addr().is_ipv6() == v6);
    if !has_family
        || network.scope != Scope::Swarm
        || network.ingress
        || host.unsupported.dup[usize::from(v6)]
    {
        return None;
    }
    let ns = namespace(network);
    let flows = routed_flows(&ns, v6);
    Some((IpTable::new(ns, &flows.table.name, v6), flows))
}

pub fn network_rows(network: &Network, host: &Host) -> Vec<Row> {
    let tables = [false, true]
        .into_iter()
        .filter_map(|v6| table(network, host, v6));
    tables
        .flat_map(|(table, flows)| table_rows(&table, flows))
        .collect()
}

pub fn service_row(network: &Network, address: IpAddr, host: &Host) -> Option<Row> {
    let (table, _) = table(network, host, address.is_ipv6())?;
    Some(table.element(SERVICES, vec![Value::Ip(address)]))
}

fn table_rows(table: &IpTable, flows: Set) -> Vec<Row> {
    let key = || {
        vec![
            table.saddr,
            table.daddr,
            Field::L4Proto,
            Field::ThSport,
            Field::ThDport,
        ]
    };
    let map = || flows.name.clone();
    let is = |protocol| equals(Field::L4Proto, Value::Protocol(protocol_number(protocol)));
    let is_icmp = || equals(Field::L4Proto, Value::Protocol(table.icmp));
    let skip_others = || vec![not_in_set(&[table.daddr], SERVICES), ACCEPT];
    let keep = |data, seconds| Statement::RememberEntry {
        key: key(),
        data,
        map: map(),
        seconds,
    };
    let send = |key| Statement::DupMap { key, map: map() };

    let steer = vec![
        // A rule about conntrack makes the kernel reassemble fragments, which have no ports.
        vec![Statement::Notrack, Statement::CtEstablishedRelated],
        skip_others(),
        vec![is_icmp(), send(quoted_key(table.v6)), DROP],
        // A new connection may have the ports of an old one.
        vec![
            Statement::AnyTcpFlag(SYN),
            Statement::ForgetEntry {
                key: key(),
                data: table.daddr,
                map: map(),
            },
            Statement::Forget {
                key: key(),
                set: CLOSING.into(),
            },
            ACCEPT,
        ],
        vec![
            in_set(&key(), &flows.name),
            Statement::Verdict(Verdict::Goto("known".into())),
        ],
    ];
    // The entry exists and keeps its task, so any address will do as data.
    let pass = |seconds| vec![keep(table.daddr, seconds), send(key()), DROP];
    let known = vec![
        vec![
            Statement::AnyTcpFlag(FIN | RST),
            Statement::Remember {
                key: key(),
                set: CLOSING.into(),
            },
        ],
        [vec![is("udp")], pass(UDP)].concat(),
        [vec![in_set(&key(), CLOSING)], pass(OPENING_OR_CLOSING)].concat(),
        pass(OPEN),
    ];
    let mut learn = vec![skip_others()];
    for (protocol, seconds) in [
        ("tcp", OPENING_OR_CLOSING),
        ("udp", UDP),
        ("sctp", OPENING_OR_CLOSING),
    ] {
        learn.push(vec![
            is(protocol),
            keep(Field::Nexthop { v6: table.v6 }, seconds),
            ACCEPT,
        ]);
        learn.push(vec![is(protocol), Statement::Counter]);
    }
    // The bridge has the addresses of services without tasks, which must not look alive.
    let mut no_ping = vec![in_set(&[table.daddr], SERVICES), is_icmp()];
    if table.v6 {
        no_ping.push(equals(Field::Icmp6Type, Value::Protocol(ECHO_REQUEST_V6)));
    }
    no_ping.push(DROP);

    let mut rows = vec![
        Row::NftTable(table.table.clone()),
        table.set(SERVICES, vec![table.address]),
        table.dynamic_set(CLOSING, flows.key.clone(), OPENING_OR_CLOSING),
        Row::NftSet(flows),
    ];
    rows.extend(table.chain("known", known));
    for (name, hook, rules) in [
        ("steer", Hook::Prerouting, steer),
        ("learn", Hook::Forward, learn),
        ("own", Hook::Input, vec![no_ping]),
    ] {
        rows.extend(table.base_chain(name, base(BaseKind::Filter, hook, priority::RAW), rules));
    }
    rows
}

/// Returns the key of the flow whose answer an ICMP error quotes. A gateway sends such errors if its tunnel has a smaller MTU.
fn quoted_key(v6: bool) -> Vec<Field> {
    let mut key = if v6 {
        vec![Field::Quoted6Daddr, Field::Quoted6Saddr]
    } else {
        vec![Field::QuotedDaddr, Field::QuotedSaddr]
    };
    key.extend([
        Field::QuotedProtocol { v6 },
        Field::QuotedDport { v6 },
        Field::QuotedSport { v6 },
    ]);
    key
}
