//! Lets containers reach each other's published ports on a bridge that isolates them, such as
//! `docker_gwbridge`.
//!
//! With `br_netfilter`, the host does not route a packet that it has translated to an address on
//! the bridge that it came from. The bridge forwards it, which it never does between two isolated
//! ports. So the bridge port of a container with published ports is not isolated, and rules take
//! the place of that flag:
//!
//! ```text
//!   ip, ip6: mark_hairpin   translated, within such a bridge            mark
//!   bridge:  forward        marked                                      accept
//!                           between such a port and another veth pair   drop
//! ```
//! The module can be loaded at any time, so the rules are also there without it.

use cnm::driver::Firewall;
use cnm::model::Endpoint;
use netstate::Row;
use netstate::nft::{BaseKind, Element, Family, Field, Hook, Set, Statement, Table, Type, Value};

use super::sets::{HAIRPIN, host_table};
use crate::nftables::{ACCEPT, DROP, base, chain_rows, equals, in_set};

/// Pairs (bridge, same bridge) that have a port in [`PORTS`].
const BRIDGES: &str = "isolating_bridges";
/// The bridge ports that these rules isolate.
const PORTS: &str = "publishing_ports";
/// The bridge's table cannot ask conntrack itself: that would track the frames of all bridges.
const TRANSLATED: u32 = 0x706f_6870;
/// The chains run after `br_netfilter`, and after the filters that read an administrator's mark.
const AFTER_FILTERS: i32 = 100;

pub fn rows(bridge: &str, endpoint: &Endpoint, firewall: &Firewall) -> Vec<Row> {
    let mut rows = isolation_rows(endpoint.veth());
    for v6 in [false, true] {
        if firewall.is_on(v6) && endpoint.address(v6).is_some() {
            rows.extend(marking_rows(bridge, v6));
        }
    }
    rows
}

fn marking_rows(bridge: &str, v6: bool) -> Vec<Row> {
    let table = host_table(v6);
    let mark = vec![
        Statement::CtStatusDnat,
        in_set(&[Field::IifName, Field::OifName], BRIDGES),
        in_set(&[table.saddr, table.daddr], HAIRPIN),
        Statement::SetMetaMark(TRANSLATED),
    ];
    let mut rows = vec![
        table.set(BRIDGES, vec![Type::Ifname; 2]),
        table.element(BRIDGES, vec![Value::Ifname(bridge.into()); 2]),
    ];
    let forwarded = base(BaseKind::Filter, Hook::Forward, AFTER_FILTERS);
    rows.extend(table.base_chain("mark_hairpin", forwarded, vec![mark]));
    rows
}

fn isolation_rows(port: String) -> Vec<Row> {
    let table = Table {
        family: Family::Bridge,
        ..host_table(false).table
    };
    let mut rows = vec![
        Row::NftTable(table.clone()),
        Row::NftSet(Set {
            table: table.clone(),
            name: PORTS.into(),
            key: vec![Type::Ifname],
            data: None,
            interval: false,
            timeout: None,
        }),
        Row::NftElement(Element {
            table: table.clone(),
            set: PORTS.into(),
            key: vec![Value::Ifname(port)],
            key_end: None,
            data: None,
        }),
    ];
    // A NIC that an administrator has added to the bridge stays within reach.
    let is_veth = |kind| equals(kind, Value::Ifname("veth".into()));
    let rules = vec![
        vec![equals(Field::MetaMark, Value::Mark(TRANSLATED)), ACCEPT],
        vec![
            in_set(&[Field::IifName], PORTS),
            is_veth(Field::OifKind),
            DROP,
        ],
        vec![
            in_set(&[Field::OifName], PORTS),
            is_veth(Field::IifKind),
            DROP,
        ],
    ];
    let forwarded = base(BaseKind::Filter, Hook::Forward, AFTER_FILTERS);
    rows.extend(chain_rows(&table, "forward", Some(forwarded), rules));
    rows
}
