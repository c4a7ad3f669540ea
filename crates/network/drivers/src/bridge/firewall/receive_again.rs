//! Lets a connection's first packet pass the firewall's hooks for a second time, on the link where it came in.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use cnm::driver::Host;
use netstate::nft::{BaseKind, Field, Hook, Set, Statement, Type, Value};
use netstate::{NOTE_LINK_MARK, RECEIVE_AGAIN_MARK, Row};

use super::chains::is_to_host;
use crate::nftables::{DROP, IpTable, base, differs, equals, in_set, not_in_set};

/// Before all rules, and before fragments are reassembled.
pub(super) const FIRST: i32 = -450;
/// After all rules, and before conntrack keeps the connection.
pub(super) const LAST: i32 = 300;
/// The source MAC of each client, which the copy of its packet has lost. nft 1.0.6 cannot load a longer key.
const SENDERS: &str = "senders";
/// The clients whose entry was replaced within a second. A deleted entry slows each lookup of its key until the kernel collects it.
const RECENT_SENDERS: &str = "recent_senders";
/// The addresses of the fragments that were copied.
const FRAGMENTED: &str = "fragmented";
const REMEMBERED_SECONDS: u32 = 10;
const FRAGMENT_HEADER: u8 = 44;

pub(super) fn from_loopback() -> Statement {
    equals(Field::IifName, Value::Ifname("lo".into()))
}

/// Returns the fields of a connection, and their types.
pub(super) fn connection(table: &IpTable) -> (Vec<Field>, Vec<Type>) {
    let (saddr, daddr, address) = (table.saddr, table.daddr, table.address);
    let fields = vec![saddr, daddr, Field::L4Proto, Field::ThSport, Field::ThDport];
    let types = vec![address, address, Type::Protocol, Type::Port, Type::Port];
    (fields, types)
}

/// Returns the rules that send a copy of the packet back. They need [`rows`] in their table.
pub(super) fn send_back(table: &IpTable) -> Vec<Vec<Statement>> {
    let sender = vec![table.saddr, Field::EtherSaddr];
    let forget_former_mac = vec![
        Statement::FromEthernet,
        not_in_set(&sender, RECENT_SENDERS),
        Statement::ForgetEntry {
            key: vec![table.saddr],
            data: Field::EtherSaddr,
            map: SENDERS.into(),
        },
        Statement::Remember {
            key: sender,
            set: RECENT_SENDERS.into(),
        },
    ];
    let remember_mac = vec![
        Statement::FromEthernet,
        Statement::RememberEntry {
            key: vec![table.saddr],
            data: Field::EtherSaddr,
            map: SENDERS.into(),
            seconds: REMEMBERED_SECONDS,
        },
    ];
    let localhost: IpAddr = if table.v6 {
        Ipv6Addr::LOCALHOST.into()
    } else {
        Ipv4Addr::LOCALHOST.into()
    };
    let copy = vec![
        Statement::SetMetaMark(RECEIVE_AGAIN_MARK),
        Statement::Dup(localhost),
    ];
    vec![forget_former_mac, remember_mac, copy]
}

/// Returns the rows that make a returned packet look like the original.
pub(super) fn rows(table: &IpTable, host: &Host) -> Vec<Row> {
    let is_returned = || equals(Field::MetaMark, Value::Mark(RECEIVE_AGAIN_MARK));
    let restore_mac = vec![
        is_returned(),
        Statement::FromEthernet,
        Statement::SetSourceMacFromMap {
            key: vec![table.saddr],
            map: SENDERS.into(),
        },
    ];
    let accept = vec![
        is_returned(),
        Statement::ForThisHost,
        Statement::SetMetaMark(0),
    ];
    let mut rows = vec![
        Row::ReceiveAgain,
        table.dynamic_set(RECENT_SENDERS, vec![table.address, Type::Mac], 1),
        Row::NftSet(Set {
            table: table.table.clone(),
            name: SENDERS.into(),
            key: vec![table.address],
            data: Some(vec![Type::Mac]),
            interval: false,
            timeout: Some(REMEMBERED_SECONDS),
        }),
    ];
    // Two tables may have these chains, and the first chain of both needs the mark.
    let first = base(BaseKind::Filter, Hook::Prerouting, FIRST);
    let second = base(BaseKind::Filter, Hook::Prerouting, FIRST + 1);
    rows.extend(table.base_chain("returned_mac", first, vec![restore_mac]));
    rows.extend(table.base_chain("returned_mark", second, vec![accept]));
    if table.v6 {
        rows.extend(fragment_rows(table, host));
    }
    rows
}

/// Copies each IPv6 fragment to [`Row::ReceiveAgain`], which has to know the link of a reassembled packet.
fn fragment_rows(table: &IpTable, host: &Host) -> Vec<Row> {
    let key = vec![table.saddr, table.daddr];
    let is_fragment = || equals(Field::Ip6NextHeader, Value::Protocol(FRAGMENT_HEADER));
    // A copy gets this far if an output rule has changed its mark. It must not pass the input rules as a packet of the host.
    let drop_copy = vec![
        from_loopback(),
        is_fragment(),
        in_set(&key, FRAGMENTED),
        DROP,
    ];
    let copy = vec![
        is_fragment(),
        differs(Field::IifName, Value::Ifname("lo".into())),
        equals(Field::MetaMark, Value::Mark(0)),
        is_to_host(table, host),
        Statement::Remember {
            key,
            set: FRAGMENTED.into(),
        },
        Statement::SetMetaMark(NOTE_LINK_MARK),
        Statement::Dup(Ipv6Addr::LOCALHOST.into()),
        Statement::SetMetaMark(0),
    ];
    // Here a returned fragment still has its mark, so it is not copied.
    let before_returned = base(BaseKind::Filter, Hook::Prerouting, FIRST - 1);
    let mut rows = table.base_chain("fragments", before_returned, vec![drop_copy, copy]);
    rows.push(table.dynamic_set(FRAGMENTED, vec![table.address; 2], REMEMBERED_SECONDS));
    rows
}
