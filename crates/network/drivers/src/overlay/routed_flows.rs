//! Keeps each flow that is [routed to a service](super::service_address) with its task, while other tasks come and go.
//!
//! ```text
//!   first packet   the route hashes it to a task ──► chain `note` keeps that task in @flows
//!   later ones     chain `steer` sends them to the noted task, past the route
//! ```
//! For a sticky service, `steer` also chooses the task of a first packet, by the client's address.
//!
//! Answers do not pass here, so conntrack cannot do this. If the map is full, the route's hash decides each time.

use std::net::IpAddr;

use cnm::driver::Host;
use cnm::model::{Network, Scope, Service};
use netstate::nft::{BaseKind, Field, Hook, Set, Statement, Type, Value, Verdict};
use netstate::{BalancePolicy, Ns, Row, routed_flows};

use super::segments::namespace;
use crate::nftables::{
    ACCEPT, DROP, IpTable, base, equals, in_set, not_in_set, priority, protocol_number,
};
use crate::rows::sysctl;

const SERVICES: &str = "services";
/// The clients whose packets conntrack has to see, for [Docker's tasks](super::docker_tasks).
pub const CLIENTS: &str = "clients";
/// The tasks of sticky services, by service and slot.
const STICKY: &str = "sticky";
pub const STICKY_SLOTS: u32 = 64;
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
pub fn table(network: &Network, host: &Host, v6: bool) -> Option<(IpTable, Set)> {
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

/// Lets the network's namespace route packets back to the bridge `link`.
///
/// Without `send_redirects=0`, the kernel would tell IPv4 clients to send them to the task directly. For IPv6, it only does so if the
/// next hop is a link-local address.
pub fn router_rows(ns: &Ns, link: &str, v6: bool) -> Vec<Row> {
    if v6 {
        return vec![sysctl(ns, "net/ipv6/conf/all/forwarding", "1")];
    }
    vec![
        sysctl(ns, "net/ipv4/ip_forward", "1"),
        sysctl(ns, "net/ipv4/conf/all/send_redirects", "0"),
        sysctl(ns, format!("net/ipv4/conf/{link}/send_redirects"), "0"),
    ]
}

pub fn network_rows(network: &Network, host: &Host) -> Vec<Row> {
    let tables = [false, true]
        .into_iter()
        .filter_map(|v6| table(network, host, v6));
    tables
        .flat_map(|(table, flows)| table_rows(&table, flows))
        .collect()
}

/// `slots` has a task for each slot of the service.
pub fn service_rows(
    network: &Network,
    service: &Service,
    slots: &[IpAddr],
    host: &Host,
) -> Vec<Row> {
    let Some((table, _)) = table(network, host, service.address.is_ipv6()) else {
        return Vec::new();
    };
    let address = || Value::Ip(service.address);
    let mut rows = vec![table.element(SERVICES, vec![address()])];
    for (slot, task) in (0..).zip(slots) {
        if service.policy == BalancePolicy::Sticky && service.backends.get(task) == Some(&true) {
            let key = vec![address(), Value::Mark(slot)];
            rows.push(table.entry(STICKY, key, vec![Value::Ip(*task)]));
        }
    }
    rows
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
    let forget = || Statement::ForgetEntry {
        key: key(),
        data: table.daddr,
        map: map(),
    };
    let next_hop = Field::Nexthop { v6: table.v6 };
    let send = |key| Statement::DupMap { key, map: map() };
    let client_slot = Field::ClientSlot {
        v6: table.v6,
        slots: STICKY_SLOTS,
    };

    let steer = vec![
        vec![
            not_in_set(&[table.saddr], CLIENTS),
            not_in_set(&[table.daddr], CLIENTS),
            Statement::Notrack,
            // A rule about conntrack makes the kernel reassemble fragments, which have no ports.
            Statement::CtEstablishedRelated,
        ],
        skip_others(),
        // `dup` lowers the TTL without looking at it, so a packet could circle for ever.
        vec![
            equals(Field::Ttl { v6: table.v6 }, Value::Protocol(0)),
            DROP,
        ],
        vec![is_icmp(), send(quoted_key(table.v6)), DROP],
        // A new connection may have the ports of an old one.
        vec![
            Statement::AnyTcpFlag(SYN),
            forget(),
            Statement::Forget {
                key: key(),
                set: CLOSING.into(),
            },
        ],
        vec![
            in_set(&key(), &flows.name),
            Statement::Verdict(Verdict::Goto("known".into())),
        ],
        vec![
            Statement::DupMap {
                key: vec![table.daddr, client_slot],
                map: STICKY.into(),
            },
            DROP,
        ],
    ];
    // An entry keeps its task. Only one that has just been deleted gets the service's address instead, and the reset deletes it again.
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
    let mut note = vec![
        skip_others(),
        // While a service has no route to a task, the next hop is its own address. That leads back to `steer`.
        vec![in_set(&[next_hop], SERVICES), forget(), ACCEPT],
        vec![in_set(&key(), &flows.name), ACCEPT],
    ];
    for (protocol, seconds) in [
        ("tcp", OPENING_OR_CLOSING),
        ("udp", UDP),
        ("sctp", OPENING_OR_CLOSING),
    ] {
        note.push(vec![is(protocol), keep(next_hop, seconds), ACCEPT]);
        note.push(vec![is(protocol), Statement::Counter]);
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
        table.set(CLIENTS, vec![table.address]),
        table.map(STICKY, vec![table.address, Type::Mark], vec![table.address]),
        table.dynamic_set(CLOSING, flows.key.clone(), OPENING_OR_CLOSING),
        Row::NftSet(flows),
    ];
    rows.extend(table.chain("known", known));
    for (name, hook, rules) in [
        ("steer", Hook::Prerouting, steer),
        ("note", Hook::Postrouting, note),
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
