//! The node's ingress sandbox: takes requests to published ports and passes them on to tasks on any node.

use cnm::model::{Endpoint, Network};
use ipnet::IpNet;
use netstate::nft::{BaseKind, Field, Hook, Statement, Value};
use netstate::{Ns, Row};

use super::{balancing, masquerade, proxy_protocol};
use crate::nftables::{ACCEPT, DROP, IpTable, base, equals, not_in_subnet, priority};
use crate::overlay::mtu;
use crate::rows::sysctl;

/// The nftables table for ingress, in ingress sandboxes and in tasks' namespaces.
pub const TABLE: &str = "pontoon-mesh";

const TCP_HEADER: u32 = 20;
/// Headers of IPv4 and IPv6.
const IP_HEADERS: [u32; 2] = [20, 40];

pub fn ingress_table(ns: &Ns, v6: bool) -> IpTable {
    IpTable::new(ns.clone(), TABLE, v6)
}

/// `inside`: the sandbox's endpoint on the ingress network. `outside`: the one on `docker_gwbridge`.
pub fn rows(network: &Network, inside: &Endpoint, outside: &Endpoint, ns: &Ns) -> Vec<Row> {
    let addresses = outside.addresses();
    let addresses = addresses.filter(|a| inside.address(a.addr().is_ipv6()).is_some());
    let mut rows: Vec<Row> = addresses
        .flat_map(|address| family_rows(network, inside, outside, address, ns))
        .collect();
    // When a relay is replaced, connections that it has not accepted yet go to the new one. The sysctl applies to IPv6 too.
    rows.push(sysctl(ns, "net/ipv4/tcp_migrate_req", "1"));
    rows
}

pub fn relayed_client_rows(ns: &Ns) -> Vec<Row> {
    vec![
        // On this link, an address makes its whole subnet local.
        Row::Address {
            ns: ns.clone(),
            link: "lo".into(),
            address: netstate::RELAYED_CLIENTS.into(),
        },
        // ARP requests still come from the address on the ingress network.
        sysctl(ns, "net/ipv4/conf/all/arp_announce", "2"),
        // The relay's connections in TIME-WAIT would use up the ports of a busy client, such as a load balancer.
        sysctl(ns, "net/ipv4/tcp_tw_reuse", "1"),
    ]
}

/// The rows for the IP family of `address`, which is one of the sandbox's addresses on `docker_gwbridge`.
fn family_rows(
    network: &Network,
    inside: &Endpoint,
    outside: &Endpoint,
    address: IpNet,
    ns: &Ns,
) -> Vec<Row> {
    let table = ingress_table(ns, address.addr().is_ipv6());
    let mut rows = vec![Row::NftTable(table.table.clone())];
    rows.extend(masquerade::sets(&table));
    rows.extend(balancing::maps(&table));

    let from_outside = equals(Field::IifName, Value::Ifname(outside.ifname.clone()));
    let [mut remote, single, range] = balancing::find_chain();
    // Clients on this node come from the host's address on `docker_gwbridge`.
    remote.insert(0, not_in_subnet(table.saddr, address.trunc()));
    let choose_task = [remote, single, range, vec![proxy_protocol::find_chain()]]
        .map(|find_chain| [vec![from_outside.clone()], find_chain].concat());
    let incoming = base(BaseKind::Nat, Hook::Prerouting, priority::DSTNAT);
    rows.extend(table.base_chain("in", incoming, choose_task.into()));
    rows.extend(proxy_protocol::sandbox_rows(&table));

    // Lowers the TCP segment size to what fits into the tunnel: the client's own network carries larger packets.
    let headers = TCP_HEADER + IP_HEADERS[usize::from(table.v6)];
    let segment_size = mtu::inner(network).saturating_sub(headers);
    let segment_size = u16::try_from(segment_size).unwrap_or(u16::MAX);
    let forward_translated = vec![
        vec![Statement::ClampMss(segment_size)],
        vec![Statement::CtStatusDnat, ACCEPT],
        vec![Statement::CtEstablishedRelated, ACCEPT],
        vec![DROP],
    ];
    let forwarded = base(BaseKind::Filter, Hook::Forward, priority::FILTER);
    rows.extend(table.base_chain("through", forwarded, forward_translated));
    // The relays connect to the sandbox's own address, so their sockets never learn the MTU of the path to a task.
    for (chain, hook) in [("to-relay", Hook::Input), ("from-relay", Hook::Output)] {
        let clamp = vec![Statement::ClampMss(segment_size)];
        rows.extend(table.base_chain(
            chain,
            base(BaseKind::Filter, hook, priority::FILTER),
            vec![clamp],
        ));
    }

    let outgoing = base(BaseKind::Nat, Hook::Postrouting, priority::SRCNAT);
    let masquerade = masquerade::rules(&table, &inside.ifname, address.trunc());
    rows.extend(table.base_chain("out", outgoing, masquerade));
    let forwarding = match table.v6 {
        false => "net/ipv4/ip_forward",
        true => "net/ipv6/conf/all/forwarding",
    };
    rows.push(sysctl(ns, forwarding, "1"));
    rows
}
