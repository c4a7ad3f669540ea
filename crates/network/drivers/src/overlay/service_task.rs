//! A task's end of the [route to its service's address](super::service_address).
//!
//! The address is on none of the task's interfaces, where programs would take it for their own. Rules replace it by the task's
//! address in requests, and put it back in the answers. They recognize an answer
//!
//! * of TCP and ICMP by a mark, which the kernel copies from the request to the accepted socket or to its own reply;
//! * of UDP and SCTP by a set of the flows that came to the service's address.
//!
//! Connection tracking costs all other connections of the task a tenth of their rate, so it is only used where it is needed
//! ([`RoutedFlows`]). Requests to the service's address then have a zone of their own, by which the answers are recognized. If a client
//! also connects to the task's address from the same port, the kernel gives the second connection another one.
//!
//! Where the kernel forbids rules to write to packets, they use NAT.

use std::net::IpAddr;

use cnm::driver::Host;
use cnm::model::{Endpoint, RoutedFlows};
use netstate::nft::{BaseKind, Field, Hook, Statement, Type, Value, Verdict};
use netstate::{Ns, Row, TASK_TABLE};

use crate::nftables::{
    ACCEPT, IpTable, base, differs, equals, in_set, not_in_set, priority, protocol_number,
    set_address,
};
use crate::rows::sysctl;

/// Client's address, protocol, client's port and task's port.
const FLOWS: &str = "flows";
const FLOW_SECONDS: u32 = 180;
/// No address starts with these bytes, so the routing mesh's return path, whose marks are addresses, does not match it.
const MARK: u32 = 0x7f00_007f;
const ZONE: u16 = 0x7f7f;

pub fn rows(endpoint: &Endpoint, ns: &Ns, flows: RoutedFlows, host: &Host) -> Vec<Row> {
    let flows = if host.unsupported.zones {
        RoutedFlows::Marked
    } else {
        flows
    };
    let mut rows = Vec::new();
    for service in endpoint.virtual_ips() {
        let v6 = service.is_ipv6();
        let Some(own) = endpoint.ips().find(|own| own.is_ipv6() == v6) else {
            continue;
        };
        let table = IpTable::new(ns.clone(), TASK_TABLE, v6);
        if host.unsupported.payload_writes {
            rows.extend(nat_rows(&table, service, own));
        } else {
            rows.extend(common_rows(&table));
            let mut request = Vec::new();
            if flows != RoutedFlows::Tracked {
                rows.extend(marking_sysctls(&table));
                rows.extend(flow_set_rows(&table));
                request.extend(note_flows(&table));
            }
            if flows != RoutedFlows::Marked {
                rows.extend(zone_rows(&table, own, host));
                request.push(vec![Statement::SetZone(ZONE)]);
            }
            request.extend(translate_request(&table, service, own, flows));
            let chain = format!("request-{}", endpoint.ifname);
            rows.extend(table.chain(&chain, request));
            rows.push(table.rule("in", 1, enter(table.daddr, service, chain)));
            rows.extend(answer_rows(&table, &endpoint.ifname, service, own));
        }
        // A task's packet to its own service may be routed back to it.
        let accept_local = format!("net/ipv4/conf/{}/accept_local", endpoint.ifname);
        rows.push(sysctl(ns, accept_local, "1"));
    }
    rows
}

/// Translates with connection tracking.
///
/// The task's own connections to the service are not tracked. Otherwise one that is routed back to
/// the task would not be new when it arrives, and would not be translated.
fn nat_rows(table: &IpTable, service: IpAddr, own: IpAddr) -> Vec<Row> {
    let nat = base(BaseKind::Nat, Hook::Prerouting, priority::DSTNAT);
    let leaving = base(BaseKind::Filter, Hook::Output, priority::RAW);
    let arriving = base(BaseKind::Filter, Hook::Prerouting, priority::RAW);
    let translate = Statement::Dnat {
        to: own,
        port: None,
    };
    let mut rows = vec![Row::NftTable(table.table.clone())];
    for (chain, base, field, action) in [
        ("translate", nat, table.daddr, translate),
        ("to-service", leaving, table.daddr, Statement::Notrack),
        ("from-service", arriving, table.saddr, Statement::Notrack),
    ] {
        rows.extend(table.base_chain(chain, base, Vec::new()));
        rows.push(table.rule(chain, 1, vec![equals(field, Value::Ip(service)), action]));
    }
    rows
}

/// Rows that all networks of a task have in common. Each network adds rules of order 1 to `in`, and of order 3 to `out`.
fn common_rows(table: &IpTable) -> Vec<Row> {
    // Outside of connection tracking.
    let before = base(BaseKind::Filter, Hook::Prerouting, priority::RAW);
    let after = base(BaseKind::Filter, Hook::Postrouting, priority::SRCNAT + 1);
    let mut rows = vec![Row::NftTable(table.table.clone())];
    rows.extend(table.base_chain("in", before, Vec::new()));
    rows.extend(table.base_chain("out", after, Vec::new()));
    let unmarked = differs(Field::MetaMark, Value::Mark(MARK));
    rows.push(table.rule("out", 2, vec![unmarked, ACCEPT]));
    rows
}

fn marking_sysctls(table: &IpTable) -> [Row; 2] {
    let ns = &table.table.ns;
    let family = if table.v6 { "ipv6" } else { "ipv4" };
    [
        sysctl(ns, "net/ipv4/tcp_fwmark_accept", "1"),
        sysctl(ns, format!("net/{family}/fwmark_reflect"), "1"),
    ]
}

/// Marks the answers of the flows in [`FLOWS`].
fn flow_set_rows(table: &IpTable) -> [Row; 3] {
    let key = vec![table.address, Type::Protocol, Type::Port, Type::Port];
    // The client now uses these ports with the task's own address.
    let forget = Statement::Forget {
        key: request_key(table),
        set: FLOWS.into(),
    };
    let answer = vec![table.daddr, Field::L4Proto, Field::ThDport, Field::ThSport];
    let not_tcp = || differs(Field::L4Proto, Value::Protocol(protocol_number("tcp")));
    let mark_answer = vec![
        not_tcp(),
        in_set(&answer, FLOWS),
        remember(answer),
        Statement::SetMetaMark(MARK),
    ];
    [
        table.dynamic_set(FLOWS, key, FLOW_SECONDS),
        table.rule("in", 2, vec![not_tcp(), forget]),
        table.rule("out", 1, mark_answer),
    ]
}

/// Adds a request's flow to [`FLOWS`], or counts that there is no room.
fn note_flows(table: &IpTable) -> Vec<Vec<Statement>> {
    let rules = ["udp", "sctp"].map(|protocol| {
        let is_protocol = || is(protocol_number(protocol));
        let is_missing = not_in_set(&request_key(table), FLOWS);
        [
            vec![is_protocol(), remember(request_key(table))],
            vec![is_protocol(), is_missing, Statement::Counter],
        ]
    });
    rules.concat()
}

/// Marks the answers of the connections in [`ZONE`].
fn zone_rows(table: &IpTable, own: IpAddr, host: &Host) -> Vec<Row> {
    let mark_answer = vec![
        equals(table.saddr, Value::Ip(own)),
        Statement::ReplyInZone(ZONE),
        Statement::SetMetaMark(MARK),
    ];
    // The kernel gives a connection another port only if the namespace has such a chain.
    let nat = base(BaseKind::Nat, Hook::Input, priority::SRCNAT);
    let mut rows = table.base_chain("apart", nat, Vec::new());
    rows.push(table.rule("out", 1, mark_answer));
    if host.unsupported.demux_after_nat {
        rows.push(sysctl(&table.table.ns, "net/ipv4/ip_early_demux", "0"));
    }
    rows
}

fn translate_request(
    table: &IpTable,
    service: IpAddr,
    own: IpAddr,
    flows: RoutedFlows,
) -> [Vec<Statement>; 2] {
    let quoted = [Field::QuotedSaddr, Field::Quoted6Saddr][usize::from(table.v6)];
    let mark = (flows != RoutedFlows::Tracked).then_some(Statement::SetMetaMark(MARK));
    [
        replace_quoted(table, quoted, service, own),
        Vec::from_iter(mark.into_iter().chain([set_address(table.daddr, own)])),
    ]
}

fn answer_rows(table: &IpTable, link: &str, service: IpAddr, own: IpAddr) -> Vec<Row> {
    let quoted = [Field::QuotedDaddr, Field::Quoted6Daddr][usize::from(table.v6)];
    let rules = vec![
        replace_quoted(table, quoted, own, service),
        vec![set_address(table.saddr, service)],
    ];
    let chain = format!("answer-{link}");
    let mut rows = table.chain(&chain, rules);
    rows.push(table.rule("out", 3, enter(table.saddr, own, chain)));
    rows
}

/// An ICMP error only finds its socket if the packet that it quotes is translated, too.
fn replace_quoted(table: &IpTable, field: Field, from: IpAddr, to: IpAddr) -> Vec<Statement> {
    let quotes = equals(field, Value::Ip(from));
    vec![is(table.icmp), quotes, set_address(field, to)]
}

fn enter(field: Field, address: IpAddr, chain: String) -> Vec<Statement> {
    let goto = Statement::Verdict(Verdict::Goto(chain));
    vec![equals(field, Value::Ip(address)), goto]
}

fn request_key(table: &IpTable) -> Vec<Field> {
    vec![table.saddr, Field::L4Proto, Field::ThSport, Field::ThDport]
}

fn remember(key: Vec<Field>) -> Statement {
    let set = FLOWS.into();
    Statement::Remember { key, set }
}

fn is(protocol: u8) -> Statement {
    equals(Field::L4Proto, Value::Protocol(protocol))
}
