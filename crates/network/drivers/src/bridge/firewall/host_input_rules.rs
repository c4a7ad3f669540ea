//! Lets the host's own input rules decide who reaches published ports.
//!
//! Packets to published ports are translated and forwarded, so they never pass the input rules, where firewalls such as ufw and
//! firewalld filter. With these rows, the first packet of a connection is not translated at first, and passes the input rules like a
//! packet to a service of the host. If they accept it, it arrives once more on its link, and is translated then. Later packets of the
//! connection are translated at once.
//!
//! ```text
//!   eth0 ──► prerouting ──► input: the host's rules ──► input: `gate` admits it ─┐
//!   eth0 ──► prerouting: admitted, so translate ──► forward ──► container        │
//!     ▲─────────────────────────── Row::ReceiveAgain ────────────────────────────┘
//! ```
//! No process takes part. Forward rules see the client's link, and the container sees its address. The host's own containers are exempt.

use cnm::driver::Host;
use netstate::Row;
use netstate::nft::{BaseKind, Field, Hook, Statement, Type, Verdict};

use super::chains::{self, PREROUTING};
use super::receive_again::{self, FIRST, LAST, from_loopback};
use super::sets::{BRIDGES, HAIRPIN, host_table};
use crate::nftables::{DROP, IpTable, PortMap, RETURN, base, in_set, not_in_set};

const ADMIT: &str = "admit";
/// The connections whose first packet the input rules have accepted.
const ADMITTED: &str = "admitted";
/// Longer than a TCP client waits before it repeats a packet.
const CONNECTION_SECONDS: u32 = 3;
/// Longer than a DNS client waits.
const CLIENT_SECONDS: u32 = 10;

/// `has_ebpf` says whether [`Row::ReceiveAgain`] works.
pub fn rows(host: &Host, v6: bool, has_ebpf: bool) -> Vec<Row> {
    let table = host_table(v6);
    let can_send_back =
        has_ebpf && !host.unsupported.payload_writes && !host.unsupported.dup[usize::from(v6)];
    let mut rows = chains::rows(&table, host);
    let key = if can_send_back {
        let (key, types) = receive_again::connection(&table);
        rows.push(table.dynamic_set(ADMITTED, types, CONNECTION_SECONDS));
        rows.extend(receive_again::rows(&table, host));
        key
    } else {
        // The client has to repeat its packet. Without the source port, that delays only one of its connections in a while.
        let key = [vec![table.saddr], table.destination()].concat();
        let types: Vec<Type> = [vec![table.address], table.destination_types()].concat();
        rows.push(table.dynamic_set(ADMITTED, types, CLIENT_SECONDS));
        key
    };
    // A bridge may also have the host's NIC, so a container is known by its subnet too.
    for is_outside in [
        not_in_set(&[Field::IifName], BRIDGES),
        not_in_set(&[table.saddr, table.saddr], HAIRPIN),
    ] {
        let leave_untranslated = vec![is_outside, not_in_set(&key, ADMITTED), RETURN];
        rows.push(table.rule(PREROUTING, 0, leave_untranslated));
    }

    // An admitted packet gets here only if it cannot be translated. Sending it back again would never end.
    let mut admit = vec![vec![in_set(&key, ADMITTED), DROP]];
    admit.push(vec![Statement::Remember {
        key: key.clone(),
        set: ADMITTED.into(),
    }]);
    admit.push(vec![not_in_set(&key, ADMITTED), DROP]);
    if can_send_back {
        admit.extend(receive_again::send_back(&table));
    }
    admit.push(vec![DROP]);
    rows.extend(table.chain(ADMIT, admit));
    let after_input_rules = base(BaseKind::Filter, Hook::Input, LAST);
    rows.extend(table.base_chain("gate", after_input_rules, find_published(&table)));
    // A copy that has not found its link must not be translated as a packet of the host.
    let drop_copy = vec![from_loopback(), in_set(&key, ADMITTED), DROP];
    let first = base(BaseKind::Filter, Hook::Prerouting, FIRST);
    rows.extend(table.base_chain("stray_copies", first, vec![drop_copy]));
    rows
}

/// Finds packets to published ports among those that the input rules accepted.
fn find_published(table: &IpTable) -> Vec<Vec<Statement>> {
    let mut rules = vec![
        vec![Statement::CtEstablishedRelated, RETURN],
        vec![from_loopback(), RETURN],
        // The administrator has redirected it.
        vec![Statement::CtStatusDnat, RETURN],
    ];
    let admit = || Statement::Verdict(Verdict::Goto(ADMIT.into()));
    let maps = [PortMap::AtAddress, PortMap::AtAnyAddress, PortMap::Range];
    rules.extend(maps.map(|map| vec![in_set(&map.key(table), map.name()), admit()]));
    rules
}
