//! Sends a task's answers back through the ingress sandbox that the request came from: only that one can undo its translation.
//!
//! The sandbox is recognized by its MAC. All MACs of the network start with the same two bytes, so four bytes tell them apart,
//! and these fit into a packet mark.
//!
//! ```text
//!   request   chain `note`     the last four bytes of the source MAC ─► connection mark
//!   answer    chain `answer`   connection mark ─► packet mark
//!             routing          packets with such a mark leave by the ingress network
//!             chain `out`      packet mark ─► the last four bytes of the destination MAC
//! ```
//!
//! Two sandboxes may pass on connections with the same client and port. Each sandbox has a conntrack zone, so the connections get two
//! entries, and the kernel gives the second one another source port.

use std::net::IpAddr;

use cnm::model::{Endpoint, Network, SHORT_V6};
use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use netstate::nft::{Base, BaseKind, Family, Field, Hook, Statement, Table, Value, Word};
use netstate::{Ns, Route, Row};

use super::sandbox::TABLE;
use crate::nftables::{IpTable, base, chain_rows, differs, equals, priority};
use crate::rows::sysctl;

/// The task's routing table for answers.
const ROUTING_TABLE: u32 = 112;
/// The routing table and the mark for answers to the task's own host. No MAC ends with these bytes.
const DIRECT_ROUTING_TABLE: u32 = 113;
const DIRECT_MARK: u32 = 0x7f01_017f;

/// Rows for requests that match `from_client`. `None` if the task has no service address of the table's family, or no mark
/// matches the network's MACs.
pub fn rows(
    network: &Network,
    endpoint: &Endpoint,
    table: &IpTable,
    from_client: &[Statement],
) -> Option<Vec<Row>> {
    // On the ingress network, nobody has the service's address. So it can be the next hop of the route; `out` replaces its MAC.
    let next_hop = endpoint.virtual_ips().find(|ip| ip.is_ipv6() == table.v6)?;
    let (mark, mask) = mac_mark(network, endpoint)?;
    let ns = &table.table.ns;

    let note = [from_client, &[copy(Word::EtherSaddr, Word::CtMark)]].concat();
    let request = base(BaseKind::Filter, Hook::Prerouting, priority::MANGLE);
    let mut rows = table.base_chain("note", request, vec![note]);
    if endpoint.has_conntrack_zones {
        let incoming = equals(Field::IifName, Value::Ifname(endpoint.ifname.clone()));
        let untracked = base(BaseKind::Filter, Hook::Prerouting, priority::RAW);
        rows.extend(table.base_chain(
            "apart",
            untracked,
            vec![vec![incoming, Statement::ZoneBySender]],
        ));
    }
    rows.extend(destination_mac_rows(endpoint, ns, (mark, mask)));
    rows.extend(answer_rows(
        table,
        (mark, mask),
        ROUTING_TABLE,
        &endpoint.ifname,
        next_hop,
    ));
    rows.push(Row::Neighbour {
        ns: ns.clone(),
        link: endpoint.ifname.clone(),
        ip: next_hop,
        mac: cnm::model::endpoint_mac(Some(next_hop), ""),
    });
    Some(rows)
}

/// Sends answers back to the task's own host at `via`, also if the task has another route to the client.
pub fn direct_rows(table: &IpTable, link: &str, via: IpAddr, has_fib: bool) -> Vec<Row> {
    let name = || Value::Ifname(link.into());
    let mut note = vec![equals(Field::IifName, name())];
    // A marked answer is routed twice, which most connections can do without.
    if has_fib {
        note.push(differs(Field::ReturnLink, name()));
    }
    note.push(Statement::SetCtMark(DIRECT_MARK));
    // A chain of this kind sees only the first packet of a connection, unless an earlier one has translated it.
    let first = base(BaseKind::Nat, Hook::Prerouting, priority::MANGLE);
    let mut rows = table.base_chain("note-direct", first, vec![note]);
    rows.push(Row::NftTable(table.table.clone()));
    rows.extend(answer_rows(
        table,
        (DIRECT_MARK, u32::MAX),
        DIRECT_ROUTING_TABLE,
        link,
        via,
    ));
    rows
}

/// Routes the answers of connections with this mark to `via`.
fn answer_rows(
    table: &IpTable,
    (mark, mask): (u32, u32),
    routing_table: u32,
    link: &str,
    via: IpAddr,
) -> Vec<Row> {
    let ns = &table.table.ns;
    let v6 = table.v6;
    // The task may have marks of its own.
    let has_connection_mark = Statement::MatchCtMark { value: mark, mask };
    let answer = vec![has_connection_mark, copy(Word::CtMark, Word::MetaMark)];
    let output = base(BaseKind::Route, Hook::Output, priority::MANGLE);
    let mut rows = table.base_chain("answer", output, vec![answer]);
    rows.extend([
        Row::FwmarkRule {
            ns: ns.clone(),
            v6,
            mark,
            mask,
            table: routing_table,
        },
        Row::Route(Route {
            ns: ns.clone(),
            dst: if v6 {
                Ipv6Net::default().into()
            } else {
                Ipv4Net::default().into()
            },
            via: Some(via),
            link: link.into(),
            table: Some(routing_table),
            onlink: false,
        }),
    ]);
    if !v6 {
        // The route to the client is another interface: only the loose reverse path filter accepts its requests here.
        rows.push(sysctl(ns, format!("net/ipv4/conf/{link}/rp_filter"), "2"));
    }
    rows
}

/// Mark and mask that match the last four bytes of the network's MACs.
///
/// A MAC ends with the endpoint's IPv4 address, so these bytes start like the subnet. In a network with IPv6 only, they start
/// with fixed bits instead.
fn mac_mark(network: &Network, endpoint: &Endpoint) -> Option<(u32, u32)> {
    let (bits, mask) = match endpoint.ipv4 {
        Some(own) => match network.pool_of(&own.addr())?.1.subnet {
            IpNet::V4(subnet) => (subnet.network().to_bits(), subnet.netmask().to_bits()),
            IpNet::V6(_) => return None,
        },
        None => (SHORT_V6, SHORT_V6),
    };
    // Marks hold the bytes in the order of the frame.
    Some((bits.to_be(), mask.to_be()))
}

/// The chain `out`, which serves both IP families.
fn destination_mac_rows(endpoint: &Endpoint, ns: &Ns, (value, mask): (u32, u32)) -> Vec<Row> {
    let table = Table {
        ns: ns.clone(),
        family: Family::Netdev,
        name: TABLE.into(),
    };
    let egress = Base {
        device: Some(endpoint.ifname.clone()),
        ..base(BaseKind::Filter, Hook::Egress, priority::FILTER)
    };
    let has_mark = Statement::MatchMark { value, mask };
    let rule = vec![has_mark, copy(Word::MetaMark, Word::EtherDaddr)];
    let mut rows = vec![Row::NftTable(table.clone())];
    rows.extend(chain_rows(&table, "out", Some(egress), vec![rule]));
    rows
}

fn copy(from: Word, to: Word) -> Statement {
    Statement::Copy { from, to }
}
