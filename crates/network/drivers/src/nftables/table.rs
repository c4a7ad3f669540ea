//! A table for one IP family, and rows for its sets, maps and chains.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::{IpNet, Ipv4Net};
use netstate::nft::{
    Base, BaseKind, Chain, Element, Family, Field, Hook, Rule, Set, Statement, Table, Type, Value,
};
use netstate::{Ns, Row};

/// A table of family `ip` or `ip6`, with the fields and constants of that family.
pub struct IpTable {
    pub table: Table,
    pub v6: bool,
    /// Type of an address in sets and maps.
    pub address: Type,
    pub saddr: Field,
    pub daddr: Field,
    pub loopback: IpNet,
    /// Protocol number of ICMP or ICMPv6.
    pub icmp: u8,
}

impl IpTable {
    pub fn new(ns: Ns, name: &str, v6: bool) -> Self {
        let table = |family| Table {
            ns,
            family,
            name: name.into(),
        };
        match v6 {
            false => Self {
                table: table(Family::Ip),
                v6,
                address: Type::Ipv4,
                saddr: Field::IpSaddr,
                daddr: Field::IpDaddr,
                loopback: Ipv4Net::new_assert(Ipv4Addr::new(127, 0, 0, 0), 8).into(),
                icmp: 1,
            },
            true => Self {
                table: table(Family::Ip6),
                v6,
                address: Type::Ipv6,
                saddr: Field::Ip6Saddr,
                daddr: Field::Ip6Daddr,
                loopback: IpAddr::from(Ipv6Addr::LOCALHOST).into(),
                icmp: 58,
            },
        }
    }

    /// A packet's destination address, protocol and destination port.
    pub fn destination(&self) -> Vec<Field> {
        vec![self.daddr, Field::L4Proto, Field::ThDport]
    }

    /// [`Self::destination`] as the key of an interval set. It misses IPv6 packets with extension headers.
    pub fn destination_in_ranges(&self) -> Vec<Field> {
        let protocol = if self.v6 {
            Field::Ip6NextHeader
        } else {
            Field::IpProtocol
        };
        vec![self.daddr, protocol, Field::ThDport]
    }

    /// The types of [`Self::destination`].
    pub fn destination_types(&self) -> Vec<Type> {
        vec![self.address, Type::Protocol, Type::Port]
    }

    pub fn set(&self, name: &str, key: Vec<Type>) -> Row {
        self.define(name, key, None, false)
    }

    /// A set whose elements are ranges.
    pub fn interval_set(&self, name: &str, key: Vec<Type>) -> Row {
        self.define(name, key, None, true)
    }

    pub fn map(&self, name: &str, key: Vec<Type>, data: Vec<Type>) -> Row {
        self.define(name, key, Some(data), false)
    }

    /// A map whose keys are ranges.
    pub fn interval_map(&self, name: &str, key: Vec<Type>, data: Vec<Type>) -> Row {
        self.define(name, key, Some(data), true)
    }

    fn define(&self, name: &str, key: Vec<Type>, data: Option<Vec<Type>>, interval: bool) -> Row {
        Row::NftSet(Set {
            table: self.table.clone(),
            name: name.into(),
            key,
            data,
            interval,
            timeout: None,
        })
    }

    /// A set that rules fill. Its elements expire after this many seconds.
    pub fn dynamic_set(&self, name: &str, key: Vec<Type>, seconds: u32) -> Row {
        Row::NftSet(Set {
            table: self.table.clone(),
            name: name.into(),
            key,
            data: None,
            interval: false,
            timeout: Some(seconds),
        })
    }

    /// One rule of a chain that several owners add rules to.
    pub fn rule(&self, chain: &str, order: u32, body: Vec<Statement>) -> Row {
        Row::NftRule(Rule {
            table: self.table.clone(),
            chain: chain.into(),
            order,
            body,
        })
    }

    /// An element of a set.
    pub fn element(&self, set: &str, key: Vec<Value>) -> Row {
        self.insert(set, key, None, None)
    }

    /// An element of an interval set.
    pub fn interval(&self, set: &str, first: Vec<Value>, last: Vec<Value>) -> Row {
        self.insert(set, first, Some(last), None)
    }

    /// An entry of a map.
    pub fn entry(&self, map: &str, key: Vec<Value>, data: Vec<Value>) -> Row {
        self.insert(map, key, None, Some(data))
    }

    /// An entry of an interval map.
    pub fn interval_entry(
        &self,
        map: &str,
        first: Vec<Value>,
        last: Vec<Value>,
        data: Vec<Value>,
    ) -> Row {
        self.insert(map, first, Some(last), Some(data))
    }

    fn insert(
        &self,
        set: &str,
        key: Vec<Value>,
        key_end: Option<Vec<Value>>,
        data: Option<Vec<Value>>,
    ) -> Row {
        Row::NftElement(Element {
            table: self.table.clone(),
            set: set.into(),
            key,
            key_end,
            data,
        })
    }

    /// A chain that other chains jump to.
    pub fn chain(&self, name: &str, rules: Vec<Vec<Statement>>) -> Vec<Row> {
        chain_rows(&self.table, name, None, rules)
    }

    /// A chain that the kernel calls at a hook.
    pub fn base_chain(&self, name: &str, base: Base, rules: Vec<Vec<Statement>>) -> Vec<Row> {
        chain_rows(&self.table, name, Some(base), rules)
    }
}

pub fn base(kind: BaseKind, hook: Hook, priority: i32) -> Base {
    Base {
        kind,
        hook,
        priority,
        drop_by_default: false,
        device: None,
    }
}

/// A chain and its rules, in this order.
pub fn chain_rows(
    table: &Table,
    name: &str,
    base: Option<Base>,
    rules: Vec<Vec<Statement>>,
) -> Vec<Row> {
    let chain = Row::NftChain(Chain {
        table: table.clone(),
        name: name.into(),
        base,
    });
    let rules = (1..).zip(rules).map(|(order, body)| {
        Row::NftRule(Rule {
            table: table.clone(),
            chain: name.into(),
            order,
            body,
        })
    });
    std::iter::once(chain).chain(rules).collect()
}

/// Priorities of base chains, under nft's own names. Within a hook, chains with lower numbers run first.
pub mod priority {
    /// Before connection tracking.
    pub const RAW: i32 = -300;
    /// After connection tracking, before translation.
    pub const MANGLE: i32 = -150;
    pub const DSTNAT: i32 = -100;
    pub const FILTER: i32 = 0;
    pub const SRCNAT: i32 = 100;
}
