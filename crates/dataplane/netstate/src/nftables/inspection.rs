//! Finds rules of other programs that have to see every packet to a UDP port.
//!
//! The fast path lets the firewall see ten packets of a flow in a second, and treats the others alike. That is right for a rule that
//! only looks at who talks to whom. It is wrong for one that limits, logs or changes packets, or reads their data.
//!
//! A rule is only found if it names the port, alone or in a set. Rules of `iptables-legacy` are not in nftables.

use super::expressions::CMP_EQ;
use super::fields::{LINK_LAYER, NETWORK, TRANSPORT, VXLAN_VNI};
use super::foreign_rules::{
    CMP_DATA, CMP_OP, Expression, LOOKUP_DREG, LOOKUP_SET, META_KEY, PAYLOAD_BASE, PAYLOAD_DREG,
    PAYLOAD_LEN, PAYLOAD_OFFSET, XT_INFO, expressions,
};
use super::read::{self, dump};
use super::{messages as m, values};
use crate::netlink::wire::{self, attr};
use crate::netlink::{Nack, Socket};
use crate::row::Ns;
use crate::row::nft::{Family, Table};

const META_LEN: u32 = 0;
const META_PRANDOM: u32 = 24;

/// Expressions, and extensions of iptables, that treat all packets of a flow alike.
#[rustfmt::skip] // One line for each kind.
const PER_FLOW: &[&str] = &[
    "bitwise", "byteorder", "cmp", "counter", "ct", "fib", "notrack", "range", "reject",
    "addrtype", "comment", "conntrack", "iprange", "mac", "mark", "multiport", "set", "state", "udp",
    "CT", "NOTRACK", "REJECT",
];

impl Expression<'_> {
    /// Returns the header that a `payload` expression reads, and the first and the last byte in it.
    fn reads(&self) -> Option<(u32, u32, u32)> {
        attr(self.data, PAYLOAD_DREG).filter(|_| self.name == "payload")?;
        let first = self.number(PAYLOAD_OFFSET)?;
        let last = first.checked_add(self.number(PAYLOAD_LEN)?.checked_sub(1)?)?;
        Some((self.number(PAYLOAD_BASE)?, first, last))
    }

    fn is_per_flow(&self) -> bool {
        match self.name.as_str() {
            // MACs, the protocol, addresses, ports, and the VNI with the reserved byte after it.
            "payload" => match self.reads() {
                Some((LINK_LAYER, ..) | (NETWORK, 9, 9) | (NETWORK, 12.., ..20)) => true,
                Some((TRANSPORT, first, last)) => last < 4 || (first >= VXLAN_VNI && last < 16),
                _ => false,
            },
            "meta" => !matches!(self.number(META_KEY), Some(META_LEN | META_PRANDOM)),
            // A jump or a verdict map can lead to any rule.
            "immediate" => self.jumps_to().is_none(),
            "lookup" => attr(self.data, LOOKUP_DREG).is_none(),
            name => PER_FLOW.contains(&name),
        }
    }

    fn reads_port(&self) -> bool {
        matches!(self.reads(), Some((TRANSPORT, ..=2, 3)))
            || matches!(self.name.as_str(), "udp" | "multiport")
    }

    /// Whether the expression compares with the port. `table` has the sets that it may name.
    fn has_port(&self, socket: &mut Socket, table: &Table, port: u16) -> Result<bool, Nack> {
        let contains = |bytes: &[u8], port: [u8; 2]| bytes.as_chunks().0.contains(&port);
        let is_port =
            |data| values::get_bytes(data).is_some_and(|b| contains(b, port.to_be_bytes()));
        Ok(match self.name.as_str() {
            "udp" | "multiport" => {
                attr(self.data, XT_INFO).is_some_and(|info| contains(info, port.to_ne_bytes()))
            }
            "cmp" => {
                self.number(CMP_OP) == Some(CMP_EQ)
                    && attr(self.data, CMP_DATA).is_some_and(is_port)
            }
            "lookup" => {
                let set = attr(self.data, LOOKUP_SET).map(wire::text);
                let replies = read::set_elements(socket, table, &set.unwrap_or_default())?;
                let mut keys = read::each_element(&replies).filter_map(|e| attr(e, m::ELEM_KEY));
                keys.any(is_port)
            }
            _ => false,
        })
    }
}

/// Returns the expressions that may name a port: the first one that reads the destination port, and all after it. Returns none if
/// the rule treats all packets of a flow alike.
fn port_checks(rule: &[u8]) -> Vec<Expression<'_>> {
    let all = expressions(rule);
    match all.iter().all(Expression::is_per_flow) {
        true => Vec::new(),
        false => all.into_iter().skip_while(|e| !e.reads_port()).collect(),
    }
}

/// Whether a notification may change the answer of [`find`].
pub fn is_affected_by(kind: u16, body: &[u8]) -> bool {
    let is_rule = kind == m::SUBSYSTEM | m::NEWRULE || kind == m::SUBSYSTEM | m::DELRULE;
    is_rule && !port_checks(body).is_empty()
}

/// Finds a rule that has to see every IPv4 packet to `port`, and returns its place, such as `ip filter INPUT handle 7`. Skips tables
/// whose names begin with `own`.
pub fn find(socket: &mut Socket, own: &str, port: u16) -> Result<Option<String>, Nack> {
    let tables = read::tables(socket, &Ns::Host)?.into_iter();
    for table in tables.filter(|t| t.family != Family::Ip6 && !t.name.starts_with(own)) {
        for (_, body) in dump(socket, read::request(&table, m::GETRULE))? {
            for expression in port_checks(&body) {
                if expression.has_port(socket, &table, port)?
                    && let Some((chain, rule)) = read::rule(&body)
                {
                    let Table { family, name, .. } = &table;
                    let handle = rule.handle;
                    return Ok(Some(format!("{family} {name} {chain} handle {handle}")));
                }
            }
        }
    }
    Ok(None)
}
