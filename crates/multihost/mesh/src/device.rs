//! The kernel's part: the device that leads to the other hosts, and rules that keep everybody else out of the tunnel.

use std::net::Ipv4Addr;

use ipnet::IpNet;
use netstate::nft::{
    Base, BaseKind, Chain, Family, Field, Hook, Rule, Statement, Table, Value, Verdict,
};
use netstate::{Ns, Row};
use tunnel::device::{NAME, subnet};

use crate::address::VXLAN_PORT;

const UDP: u8 = 17;

pub fn rows(own: Ipv4Addr, mtu: u32) -> Vec<Row> {
    let inside = IpNet::V4(subnet());
    let mut rows = tunnel::device::rows(Ns::Host, own, mtu);
    let device = |field, not| Statement::Match {
        field,
        not,
        value: Value::Ifname(NAME.into()),
    };
    let not_local = |field| Statement::Match {
        field,
        not: true,
        value: Value::Ifname("lo".into()),
    };
    let to_mesh = || Statement::MatchPrefix {
        field: Field::IpDaddr,
        not: false,
        prefix: inside,
    };
    let is = |field, value| Statement::Match {
        field,
        not: false,
        value,
    };
    // Packets of containers' networks arrive through the tunnel only: others on the same wire could forge them.
    let forged = vec![
        vec![
            device(Field::IifName, true),
            not_local(Field::IifName),
            to_mesh(),
        ],
        vec![
            device(Field::IifName, true),
            is(Field::L4Proto, Value::Protocol(UDP)),
            is(Field::ThDport, Value::Port(VXLAN_PORT)),
        ],
    ];
    // Without the device, packets would leave in the clear by the default route.
    let unprotected = vec![vec![
        device(Field::OifName, true),
        not_local(Field::OifName),
        to_mesh(),
    ]];
    // Containers have no business with the hosts of the mesh.
    let forwarded = vec![
        vec![device(Field::OifName, false)],
        vec![device(Field::IifName, false)],
    ];
    let table = Table {
        ns: Ns::Host,
        family: Family::Ip,
        name: "pontoon-mesh".into(),
    };
    rows.push(Row::NftTable(table.clone()));
    for (name, hook, dropped) in [
        ("forged", Hook::Prerouting, forged),
        ("unprotected", Hook::Output, unprotected),
        ("forwarded", Hook::Forward, forwarded),
    ] {
        rows.push(Row::NftChain(Chain {
            table: table.clone(),
            name: name.into(),
            base: Some(Base {
                kind: BaseKind::Filter,
                hook,
                priority: 0,
                drop_by_default: false,
                device: None,
            }),
        }));
        for (order, mut body) in (0..).zip(dropped) {
            body.push(Statement::Verdict(Verdict::Drop));
            rows.push(Row::NftRule(Rule {
                table: table.clone(),
                chain: name.into(),
                order,
                body,
            }));
        }
    }
    rows
}
