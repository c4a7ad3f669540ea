//! Lets the administrator's rules at the forward hook decide about IPv6 clients whose connections a process relays.
//!
//! The relay listens on the host, so its clients pass the input rules. To meet the same forward rules as an IPv4 client, the first
//! packet of each connection makes a detour before that:
//!
//! ```text
//!   eth0 ──► prerouting: DNAT to a probe address ──► forward: the administrator's rules ──► postrouting: undo the DNAT ─┐
//!   eth0 ──► prerouting: admitted, so no DNAT ──► input: the administrator's rules ──► relay                           │
//!     ▲──────────────────────────────────────────────── Row::ReceiveAgain ─────────────────────────────────────────────┘
//! ```
//! The probe address is routed to the container's bridge, so rules see the same interfaces and ports as with IPv4. If the packet does not
//! return, the client's next one is admitted.
//!
//! The relay serves only connections with [`ADMITTED_LABEL`], so its ports are closed while this table is missing.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use cnm::RelayedPort;
use cnm::driver::Host;
use cnm::model::{Mapping, Network};
use ipnet::{IpNet, Ipv6Net};
use netstate::nft::{BaseKind, Field, Hook, Statement, Value, Verdict};
use netstate::{ADMITTED_LABEL, Ns, RELAY_PROBES, Route, Row};

use super::chains::is_to_host;
use super::receive_again::{self, FIRST, LAST, from_loopback};
use crate::nftables::{
    DROP, IpTable, PortMap, RETURN, base, equals, in_set, in_subnet, port_entries, priority,
    protocol_number,
};

/// The connections whose first packet has passed the forward hook.
const ADMITTED: &str = "admitted";
/// Longer than a client waits before it repeats a packet.
const ADMITTED_SECONDS: u32 = 10;
const ADMIT: &str = "admit";
const LABEL: Statement = Statement::SetCtLabel(ADMITTED_LABEL);
const LINK_LOCAL: Ipv6Net = Ipv6Net::new_assert(Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 0, 0, 0), 10);

fn probe_address(container: Ipv4Addr) -> Ipv6Addr {
    Ipv6Addr::from_bits(RELAY_PROBES.addr().to_bits() | u128::from(container.to_bits()))
}

/// `ports` lead from the host's IPv6 addresses to IPv4 addresses on the network.
pub fn rows(network: &Network, bridge: &str, ports: &[&RelayedPort], host: &Host) -> Vec<Row> {
    let table = IpTable::new(Ns::Host, "pontoon-relay", true);
    let mut rows = table_rows(&table, host);
    for pool in &network.pools {
        if let IpNet::V4(subnet) = pool.subnet
            && let Ok(dst) = Ipv6Net::new(
                probe_address(subnet.network()),
                RELAY_PROBES.prefix_len() + subnet.prefix_len(),
            )
        {
            rows.push(Row::Route(Route {
                ns: Ns::Host,
                dst: dst.into(),
                via: None,
                link: bridge.into(),
                table: None,
                onlink: false,
            }));
        }
    }
    for port in ports {
        let IpAddr::V4(container) = port.to.ip() else {
            continue;
        };
        let mapping = Mapping {
            protocol: port.protocol.clone(),
            target: port.to.port(),
            host_ip: port.at.ip(),
            host_port: Some(port.at.port()),
            count: 1,
        };
        let probe = probe_address(container).into();
        rows.extend(port_entries(&table, &mapping, probe));
    }
    rows
}

fn table_rows(table: &IpTable, host: &Host) -> Vec<Row> {
    let (key, types) = receive_again::connection(table);
    let is_admitted = || in_set(&key, ADMITTED);
    let maps = [PortMap::AtAddress, PortMap::AtAnyAddress];

    // Otherwise the packet would pass the input rules as one of the host's own.
    let drop_copy = vec![from_loopback(), is_admitted(), DROP];
    let mut detour = vec![vec![is_admitted(), LABEL, RETURN]];
    detour.extend(maps.map(|map| vec![is_to_host(table, host), map.translate(table)]));

    let mut rows = vec![
        Row::NftTable(table.table.clone()),
        table.dynamic_set(ADMITTED, types, ADMITTED_SECONDS),
    ];
    rows.extend(receive_again::rows(table, host));
    rows.extend(host.firewall.forward.then(|| Row::host_forwarding(true)));
    rows.extend(maps.map(|map| map.definition(table)));
    rows.extend(admission_rows(table, &key));
    let first = base(BaseKind::Filter, Hook::Prerouting, FIRST);
    rows.extend(table.base_chain("stray_copies", first, vec![drop_copy]));
    let after_other_nat = base(BaseKind::Nat, Hook::Prerouting, priority::DSTNAT + 1);
    rows.extend(table.base_chain("detour", after_other_nat, detour));
    rows.extend(link_local_rows(table));
    // IPv4 clients do not pass the forward hook either if they are on this host, or if the administrator redirects them.
    let mut exempt = Vec::new();
    for map in maps {
        for client in [from_loopback(), Statement::CtStatusDnat] {
            exempt.push(vec![client, in_set(&map.key(table), map.name()), LABEL]);
        }
    }
    let input = base(BaseKind::Filter, Hook::Input, FIRST);
    rows.extend(table.base_chain("exempt", input, exempt));
    rows
}

/// Admits the connection of a packet that has passed the forward hook, and sends the packet back.
fn admission_rows(table: &IpTable, key: &[Field]) -> Vec<Row> {
    let is_probe = || in_subnet(table.daddr, RELAY_PROBES.into());
    let mut forwarded = Vec::new();
    for protocol in ["tcp", "udp"].map(protocol_number) {
        forwarded.push(vec![
            is_probe(),
            Statement::CtStatusDnat,
            equals(Field::L4Proto, Value::Protocol(protocol)),
            Statement::UndoDnat { protocol },
            Statement::Verdict(Verdict::Goto(ADMIT.into())),
        ]);
    }
    forwarded.push(vec![is_probe(), DROP]);
    let mut admit = vec![vec![Statement::Remember {
        key: key.to_vec(),
        set: ADMITTED.into(),
    }]];
    admit.extend(receive_again::send_back(table));
    admit.push(vec![DROP]);
    // An input rule may drop the copy, which has no IPsec state. Then the client's next packet needs the admission.
    let forget = vec![
        in_set(key, ADMITTED),
        Statement::Forget {
            key: key.to_vec(),
            set: ADMITTED.into(),
        },
    ];
    let mut rows = table.chain(ADMIT, admit);
    let before_source_nat = base(BaseKind::Filter, Hook::Postrouting, priority::SRCNAT - 1);
    rows.extend(table.base_chain("forwarded", before_source_nat, forwarded));
    let after_input_rules = base(BaseKind::Filter, Hook::Input, LAST);
    rows.extend(table.base_chain("delivered", after_input_rules, vec![forget]));
    rows
}

/// The kernel forwards no packet from a link-local address. So such a packet has another source until it has reached the forward hook.
fn link_local_rows(table: &IpTable) -> Vec<Row> {
    let is_probe = || in_subnet(table.daddr, RELAY_PROBES.into());
    let stand_in = Value::Ip(RELAY_PROBES.addr().into());
    let hide = vec![
        is_probe(),
        in_subnet(table.saddr, LINK_LOCAL.into()),
        Statement::Rewrite {
            field: table.saddr,
            to: stand_in.clone(),
        },
    ];
    let show = vec![
        is_probe(),
        equals(table.saddr, stand_in),
        Statement::RestoreSource,
    ];
    let before_routing = base(BaseKind::Filter, Hook::Prerouting, LAST);
    let before_rules = base(BaseKind::Filter, Hook::Forward, FIRST);
    let mut rows = table.base_chain("hide_link_local", before_routing, vec![hide]);
    rows.extend(table.base_chain("show_link_local", before_rules, vec![show]));
    rows
}
