//! nftables rows in the syntax of `nft`.
//!
//! [`rule_hash`](super::key::rule_hash) hashes the text of statements: if that changes, an upgraded daemon replaces its rules.

use std::fmt::{self, Display, Formatter};

use super::nft::{
    BaseKind, Chain, Distribution, Element, Family, Field, Hook, Rule, Set, Statement, Table, Type,
    Value, Verdict, Word,
};
use super::text::In;

impl Display for Family {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Family::Ip => "ip",
            Family::Ip6 => "ip6",
            Family::Inet => "inet",
            Family::Bridge => "bridge",
            Family::Netdev => "netdev",
        })
    }
}

/// Family and name of a table (`ip pontoon`), which begin the text of every object in it.
struct TableName<'a>(&'a Table);

impl Display for TableName<'_> {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.0.family, self.0.name)
    }
}

impl Display for Table {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        write!(f, "table {}{}", TableName(self), In(&self.ns))
    }
}

impl Display for Chain {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        write!(f, "chain {} {}", TableName(&self.table), self.name)?;
        if let Some(base) = &self.base {
            let kind = match base.kind {
                BaseKind::Filter => "filter",
                BaseKind::Nat => "nat",
                BaseKind::Route => "route",
            };
            let hook = match base.hook {
                Hook::Prerouting => "prerouting",
                Hook::Input => "input",
                Hook::Forward => "forward",
                Hook::Output => "output",
                Hook::Postrouting => "postrouting",
                Hook::Ingress => "ingress",
                Hook::Egress => "egress",
            };
            let policy = if base.drop_by_default {
                "drop"
            } else {
                "accept"
            };
            write!(f, " {{ type {kind} hook {hook}")?;
            if let Some(device) = &base.device {
                write!(f, " device \"{device}\"")?;
            }
            write!(f, " priority {}; policy {policy}; }}", base.priority)?;
        }
        In(&self.table.ns).fmt(f)
    }
}

impl Display for Set {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let kind = if self.data.is_some() { "map" } else { "set" };
        write!(
            f,
            "{kind} {} {} {{ type ",
            TableName(&self.table),
            self.name
        )?;
        concatenation(f, &self.key)?;
        if let Some(data) = &self.data {
            f.write_str(" : ")?;
            concatenation(f, data)?;
        }
        if let Some(seconds) = self.timeout {
            write!(f, "; flags dynamic; timeout {seconds}s")?;
        }
        f.write_str(if self.interval {
            "; flags interval; }"
        } else {
            "; }"
        })?;
        In(&self.table.ns).fmt(f)
    }
}

impl Display for Element {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        write!(f, "element {} {} {{ ", TableName(&self.table), self.set)?;
        match &self.key_end {
            None => concatenation(f, &self.key)?,
            Some(end) => {
                for (i, (low, high)) in self.key.iter().zip(end).enumerate() {
                    f.write_str(if i > 0 { " . " } else { "" })?;
                    if low == high {
                        low.fmt(f)?;
                    } else {
                        write!(f, "{low}-{high}")?;
                    }
                }
            }
        }
        if let Some(data) = &self.data {
            f.write_str(" : ")?;
            concatenation(f, data)?;
        }
        write!(f, " }}{}", In(&self.table.ns))
    }
}

impl Display for Rule {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let Rule {
            table,
            chain,
            order,
            ..
        } = self;
        write!(f, "rule {} {chain} {order}: ", TableName(table))?;
        body(f, &self.body)?;
        In(&self.table.ns).fmt(f)
    }
}

/// The text of a rule's statements.
pub(crate) struct Body<'a>(pub &'a [Statement]);

impl Display for Body<'_> {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        body(f, self.0)
    }
}

fn body(f: &mut Formatter<'_>, statements: &[Statement]) -> fmt::Result {
    for (i, statement) in statements.iter().enumerate() {
        f.write_str(if i > 0 { " " } else { "" })?;
        statement.fmt(f)?;
    }
    Ok(())
}

fn concatenation<T: Display>(f: &mut Formatter<'_>, items: &[T]) -> fmt::Result {
    for (i, item) in items.iter().enumerate() {
        f.write_str(if i > 0 { " . " } else { "" })?;
        item.fmt(f)?;
    }
    Ok(())
}

impl Display for Type {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Type::Ipv4 => "ipv4_addr",
            Type::Ipv6 => "ipv6_addr",
            Type::Port => "inet_service",
            Type::Protocol => "inet_proto",
            Type::Ifname => "ifname",
            Type::Mark => "mark",
            Type::Mac => "ether_addr",
            Type::Verdict => "verdict",
        })
    }
}

impl Display for Value {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match self {
            Value::Ip(ip) => ip.fmt(f),
            Value::Port(port) => port.fmt(f),
            Value::Protocol(1) => f.write_str("icmp"),
            Value::Protocol(6) => f.write_str("tcp"),
            Value::Protocol(17) => f.write_str("udp"),
            Value::Protocol(58) => f.write_str("ipv6-icmp"),
            Value::Protocol(132) => f.write_str("sctp"),
            Value::Protocol(number) => number.fmt(f),
            Value::Ifname(name) => write!(f, "\"{name}\""),
            Value::Mark(mark) => write!(f, "{mark:#x}"),
            Value::Mac(mac) => mac.fmt(f),
            Value::Verdict(verdict) => verdict.fmt(f),
        }
    }
}

impl Display for Verdict {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match self {
            Verdict::Accept => f.write_str("accept"),
            Verdict::Drop => f.write_str("drop"),
            Verdict::Return => f.write_str("return"),
            Verdict::Jump(chain) => write!(f, "jump {chain}"),
            Verdict::Goto(chain) => write!(f, "goto {chain}"),
        }
    }
}

impl Display for Field {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Field::IpSaddr => "ip saddr",
            Field::IpDaddr => "ip daddr",
            Field::Ip6Saddr => "ip6 saddr",
            Field::Ip6Daddr => "ip6 daddr",
            Field::QuotedSaddr => "@th,160,32",
            Field::QuotedDaddr => "@th,192,32",
            Field::Quoted6Saddr => "@th,128,128",
            Field::Quoted6Daddr => "@th,256,128",
            Field::L4Proto => "meta l4proto",
            Field::IpProtocol => "ip protocol",
            Field::Ip6NextHeader => "ip6 nexthdr",
            Field::Ttl { v6: false } => "ip ttl",
            Field::Ttl { v6: true } => "ip6 hoplimit",
            Field::ThSport => "th sport",
            Field::ThDport => "th dport",
            Field::IifName => "iifname",
            Field::OifName => "oifname",
            Field::IifKind => "meta iifkind",
            Field::OifKind => "meta oifkind",
            Field::MetaMark => "meta mark",
            Field::CtMark => "ct mark",
            Field::EtherSaddr => "ether saddr",
            Field::EtherDaddr => "ether daddr",
            Field::EtherType => "ether type",
            Field::ArpOperation => "arp operation",
            Field::ArpTarget => "arp daddr ip",
            Field::Icmp6Type => "@nh,320,8",
            Field::NdpTarget => "@nh,384,128",
            Field::QuotedProtocol { v6: false } => "@th,136,8",
            Field::QuotedProtocol { v6: true } => "@th,112,8",
            Field::QuotedSport { v6: false } => "@th,224,16",
            Field::QuotedSport { v6: true } => "@th,384,16",
            Field::QuotedDport { v6: false } => "@th,240,16",
            Field::QuotedDport { v6: true } => "@th,400,16",
            Field::Nexthop { .. } => "rt nexthop",
            Field::ReturnLink => "fib saddr oifname",
            Field::ClientSlot { v6, slots } => {
                let client = Field::saddr(*v6);
                let seed = Distribution::HASH_SEED;
                return write!(f, "jhash {client} mod {slots} seed {seed:#x}");
            }
        })
    }
}

impl Display for Word {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Word::MetaMark => "meta mark",
            Word::CtMark => "ct mark",
            Word::EtherSaddr => "@ll,64,32",
            Word::EtherDaddr => "@ll,16,32",
        })
    }
}

fn equals(not: bool) -> &'static str {
    if not { "!= " } else { "" }
}

impl Display for Statement {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match self {
            Statement::Match { field, not, value } => write!(f, "{field} {}{value}", equals(*not)),
            Statement::MatchPrefix { field, not, prefix } => {
                write!(f, "{field} {}{prefix}", equals(*not))
            }
            Statement::InSet { key, not, set } => {
                concatenation(f, key)?;
                write!(f, " {}@{set}", equals(*not))
            }
            Statement::Vmap { key, map } => {
                concatenation(f, key)?;
                write!(f, " vmap @{map}")
            }
            Statement::FibLocal { saddr, not } => {
                let side = if *saddr { "saddr" } else { "daddr" };
                write!(f, "fib {side} type {}local", equals(*not))
            }
            Statement::CtEstablishedRelated => f.write_str("ct state established,related"),
            Statement::CtStatusDnat => f.write_str("ct status dnat"),
            Statement::MatchMark { value, mask } => {
                write!(f, "meta mark & {mask:#x} == {value:#x}")
            }
            Statement::MatchCtMark { value, mask } => {
                write!(f, "ct mark & {mask:#x} == {value:#x}")
            }
            Statement::MatchVni(vni) => write!(f, "@th,96,24 {vni}"),
            Statement::AddrtypeLocal => f.write_str("xt match addrtype dst-type local"),
            Statement::Dup(via) => write!(f, "dup to {via}"),
            Statement::Trace => f.write_str("meta nftrace set 1"),
            Statement::Notrack => f.write_str("notrack"),
            Statement::Counter => f.write_str("counter"),
            Statement::Verdict(verdict) => verdict.fmt(f),
            Statement::MasqueradeRandomly => f.write_str("masquerade fully-random"),
            Statement::Masquerade => f.write_str("masquerade"),
            Statement::SnatPrefix(prefix) => write!(f, "snat ip prefix to {prefix}"),
            Statement::Snat { to, port } => nat(f, "snat", *to, *port),
            Statement::Dnat { to, port } => nat(f, "dnat", *to, *port),
            Statement::DnatShifted {
                to,
                ports: [first, last],
            } => {
                nat(f, "dnat", *to, Some(*first))?;
                write!(f, "-{last} shifted")
            }
            Statement::SnatMap { key, map } => nat_from_map(f, "snat", key, map),
            Statement::DnatMap { key, map } => nat_from_map(f, "dnat", key, map),
            Statement::DnatBalanced {
                key,
                distribution,
                targets,
                map,
            } => {
                f.write_str("dnat to ")?;
                for field in key {
                    write!(f, "{field} . ")?;
                }
                match distribution {
                    Distribution::Random => write!(f, "numgen random mod {targets}")?,
                    Distribution::Hash(field) => {
                        let seed = Distribution::HASH_SEED;
                        write!(f, "jhash {field} mod {targets} seed {seed:#x}")?;
                    }
                }
                write!(f, " map @{map}")
            }
            Statement::Copy { from, to } => write!(f, "{to} set {from}"),
            Statement::ClampMss(size) => {
                write!(
                    f,
                    "tcp flags & syn == syn tcp option maxseg size set {size}"
                )
            }
            Statement::SetMetaMark(mark) => write!(f, "meta mark set {mark:#x}"),
            Statement::SetMetaMarkFromMap { key, map } => {
                f.write_str("meta mark set ")?;
                concatenation(f, key)?;
                write!(f, " map @{map}")
            }
            Statement::FromEthernet => f.write_str("meta iiftype ether"),
            Statement::SetSourceMacFromMap { key, map } => {
                f.write_str("ether saddr set ")?;
                concatenation(f, key)?;
                write!(f, " map @{map}")
            }
            Statement::SetCtMark(mark) => write!(f, "ct mark set {mark:#x}"),
            Statement::SetPort {
                protocol,
                field,
                to,
            } => {
                let field = field.to_string();
                let port = field.trim_start_matches("th ");
                write!(f, "{} {port} set {to}", Value::Protocol(*protocol))
            }
            Statement::Rewrite { field, to } => write!(f, "{field} set {to}"),
            Statement::Remember { key, set } => change_set(f, "update", key, set, ""),
            Statement::Forget { key, set } => change_set(f, "delete", key, set, ""),
            Statement::RememberEntry {
                key,
                data,
                map,
                seconds,
            } => change_set(
                f,
                "update",
                key,
                map,
                &format!(" timeout {seconds}s : {data}"),
            ),
            Statement::ForgetEntry { key, data, map } => {
                change_set(f, "delete", key, map, &format!(" : {data}"))
            }
            Statement::DupMap { key, map } => nat_from_map(f, "dup", key, map),
            Statement::AnyTcpFlag(bits) => write!(f, "tcp flags & {bits:#x} != 0"),
            Statement::ZoneBySender => f.write_str("ct original zone set @ll,80,16"),
            Statement::SetZone(zone) => write!(f, "ct original zone set {zone}"),
            Statement::ReplyInZone(zone) => {
                write!(f, "ct direction reply ct original zone {zone}")
            }
            Statement::UndoDnat { protocol } => write!(
                f,
                "ip6 daddr set ct original ip6 daddr {} dport set ct original proto-dst",
                Value::Protocol(*protocol)
            ),
            Statement::RestoreSource => f.write_str("ip6 saddr set ct original ip6 saddr"),
            Statement::SetCtLabel(bit) => write!(f, "ct label set {bit}"),
            Statement::ForThisHost => f.write_str("meta pkttype set host"),
        }
    }
}

fn change_set(
    f: &mut Formatter<'_>,
    verb: &str,
    key: &[Field],
    set: &str,
    rest: &str,
) -> fmt::Result {
    write!(f, "{verb} @{set} {{ ")?;
    concatenation(f, key)?;
    write!(f, "{rest} }}")
}

fn nat_from_map(f: &mut Formatter<'_>, verb: &str, key: &[Field], map: &str) -> fmt::Result {
    write!(f, "{verb} to ")?;
    concatenation(f, key)?;
    write!(f, " map @{map}")
}

fn nat(f: &mut Formatter<'_>, verb: &str, to: std::net::IpAddr, port: Option<u16>) -> fmt::Result {
    match (to, port) {
        (to, None) => write!(f, "{verb} to {to}"),
        (to @ std::net::IpAddr::V4(_), Some(port)) => write!(f, "{verb} to {to}:{port}"),
        (to, Some(port)) => write!(f, "{verb} to [{to}]:{port}"),
    }
}
