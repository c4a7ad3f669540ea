use netstate::nft::{
    Base, BaseKind, Chain, Family, Field, Hook, Rule, Statement, Table, Value, Verdict,
};
use netstate::{Ns, Row};

use crate::resolv_conf::RESOLVER;
use crate::resolvers::Ports;

const DNS: u16 = 53;
const UDP: u8 = 17;
const TCP: u8 = 6;
/// Before connection tracking.
const RAW_PRIORITY: i32 = -300;
const DSTNAT_PRIORITY: i32 = -100;

/// Rows that redirect port 53 of 127.0.0.11 to the ports that the resolver's sockets got, and back.
///
/// The ports of each packet are replaced on its way to loopback. This needs no connection tracking, neither for queries nor for
/// the container's other packets. With `uses_nat`, the rules use NAT, as Docker's do: where the kernel forbids the other
/// way, and where a container's own rules may redirect queries or match their conntrack state.
pub(super) fn resolver_rows(ports: Ports, ns: &Ns, uses_nat: bool) -> Vec<Row> {
    redirect_rows(ports, ns, "pontoon-dns".into(), None, uses_nat)
}

/// The same for a table of this name. Queries with the mark `for_docker` go on to Docker's resolver, whose rules come later.
pub fn redirect_rows(
    ports: Ports,
    ns: &Ns,
    name: String,
    for_docker: Option<u32>,
    uses_nat: bool,
) -> Vec<Row> {
    let (kind, priority) = if uses_nat {
        // Before Docker's rules, but after those of the container itself.
        let offset = if for_docker.is_some() { -1 } else { 1 };
        (BaseKind::Nat, DSTNAT_PRIORITY + offset)
    } else {
        (BaseKind::Filter, RAW_PRIORITY)
    };
    let table = Table {
        ns: ns.clone(),
        family: Family::Ip,
        name,
    };
    let chain = Chain {
        table: table.clone(),
        name: "redirect".into(),
        base: Some(Base {
            kind,
            hook: Hook::Output,
            priority,
            drop_by_default: false,
            device: None,
        }),
    };
    let is = |field, not, value| Statement::Match { field, not, value };
    let not_loopback = is(Field::OifName, true, Value::Ifname("lo".into()));
    let mut rules = vec![vec![not_loopback, Statement::Verdict(Verdict::Accept)]];
    rules.extend(for_docker.map(|mark| {
        vec![
            is(Field::MetaMark, false, Value::Mark(mark)),
            Statement::Verdict(Verdict::Accept),
        ]
    }));
    for (protocol, port) in [(UDP, ports.udp), (TCP, ports.tcp)] {
        if uses_nat {
            rules.push(vec![
                is(Field::IpDaddr, false, Value::Ip(RESOLVER.into())),
                is(Field::L4Proto, false, Value::Protocol(protocol)),
                is(Field::ThDport, false, Value::Port(DNS)),
                Statement::Dnat {
                    to: RESOLVER.into(),
                    port: Some(port),
                },
            ]);
            continue;
        }
        for (address, field, from, to) in [
            (Field::IpDaddr, Field::ThDport, DNS, port),
            (Field::IpSaddr, Field::ThSport, port, DNS),
        ] {
            rules.push(vec![
                is(address, false, Value::Ip(RESOLVER.into())),
                is(Field::L4Proto, false, Value::Protocol(protocol)),
                is(field, false, Value::Port(from)),
                Statement::Notrack,
                Statement::SetPort {
                    protocol,
                    field,
                    to,
                },
                Statement::Verdict(Verdict::Accept),
            ]);
        }
    }
    let rules = (1..).zip(rules).map(|(order, body)| {
        Row::NftRule(Rule {
            table: table.clone(),
            chain: "redirect".into(),
            order,
            body,
        })
    });
    let base = [Row::NftTable(table.clone()), Row::NftChain(chain)];
    base.into_iter().chain(rules).collect()
}
