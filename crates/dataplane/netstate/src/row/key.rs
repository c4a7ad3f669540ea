//! Keys: two rows with equal keys describe the same kernel object.

use std::net::{IpAddr, Ipv4Addr};

use encodings::fnv;
use ipnet::IpNet;

use super::nft::{Family, Rule, Table, Value};
use super::nft_text::Body;
use super::{FilterKey, Mac, Ns, Row};

/// The main routing table.
pub const MAIN_TABLE: u32 = 254;

/// Identifies a kernel object. Keys sort by namespace first, so that the objects of a namespace form a range.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Key {
    pub ns: Ns,
    pub item: Item,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Item {
    Netns,
    SelfManaged,
    Link(String),
    Address(String, IpNet),
    Nexthop(u32),
    NexthopGroup(u32),
    /// Destination and routing table.
    Route(IpNet, u32),
    LocalRoute(String, Ipv4Addr),
    Unreachable(IpNet),
    RouteLocalnet(String),
    /// Whether it is for IPv6; mark, mask and routing table.
    FwmarkRule(bool, u32, u32, u32),
    Neighbour(String, IpAddr),
    ServiceClients(IpNet),
    Service(u32, IpAddr),
    /// The VXLAN device.
    FastPath(String),
    ReceiveAgain,
    /// All are in the host's namespace, because that of a link may not exist yet.
    PolicyFilter(FilterKey),
    /// The VTEP counts only for [`Mac::ANY`], which can have several.
    Fdb(String, Mac, Option<IpAddr>),
    WireGuard(String),
    /// Link and public key.
    WireGuardPeer(String, [u8; 32]),
    /// Receiver and SPI.
    EspKey(Ipv4Addr, u32),
    /// Sender and receiver.
    EspPolicy(Ipv4Addr, Ipv4Addr),
    Sysctl(String),
    /// Family and name of the table, and the object in it. All objects of a table are neighbours in key order.
    Nft(Family, String, NftItem),
}

/// An object of an nftables table. The variants are in the order in which objects must be created.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum NftItem {
    Table,
    Chain(String),
    Set(String),
    /// Set, key, and the end of the key's interval.
    Element(String, Vec<Value>, Option<Vec<Value>>),
    /// Chain, order and [`rule_hash`], so that keys sort as the kernel holds the rules.
    Rule(String, u32, u64),
}

impl Key {
    /// The lowest key of a namespace.
    pub fn first(ns: &Ns) -> Key {
        Key {
            ns: ns.clone(),
            item: Item::Netns,
        }
    }

    /// The policy filter of a link.
    pub fn policy_filter(ns: &Ns, link: &str) -> Key {
        Key {
            ns: Ns::Host,
            item: Item::PolicyFilter(FilterKey::Endpoint(ns.clone(), link.to_owned())),
        }
    }

    pub fn nft(table: &Table, item: NftItem) -> Key {
        Key {
            ns: table.ns.clone(),
            item: Item::Nft(table.family, table.name.clone(), item),
        }
    }

    /// The nftables table that this object is, or is part of.
    pub fn table(&self) -> Option<Table> {
        match &self.item {
            Item::Nft(family, name, _) => Some(Table {
                ns: self.ns.clone(),
                family: *family,
                name: name.clone(),
            }),
            _ => None,
        }
    }
}

impl Row {
    /// The network namespace of the object.
    pub fn ns(&self) -> Ns {
        self.key().ns
    }

    pub(crate) fn key(&self) -> Key {
        let (ns, item) = match self {
            Row::Netns(ns) => (ns, Item::Netns),
            Row::SelfManaged(ns) => (ns, Item::SelfManaged),
            Row::ReceiveAgain => (&Ns::Host, Item::ReceiveAgain),
            Row::Link(link) => (&link.ns, Item::Link(link.name.clone())),
            Row::Address { ns, link, address } => (ns, Item::Address(link.clone(), *address)),
            Row::Route(r) => (
                &r.ns,
                Item::Route(r.dst.trunc(), r.table.unwrap_or(MAIN_TABLE)),
            ),
            Row::Nexthop(n) => (&n.ns, Item::Nexthop(n.id)),
            Row::NexthopGroup(n) => (&n.ns, Item::NexthopGroup(n.id)),
            Row::MultipathRoute { ns, dst, .. } => (ns, Item::Route(dst.trunc(), MAIN_TABLE)),
            Row::LocalRoute { ns, link, ip } => (ns, Item::LocalRoute(link.clone(), *ip)),
            Row::Unreachable { ns, dst, .. } => (ns, Item::Unreachable(dst.trunc())),
            Row::RouteLocalnet { ns, link } => (ns, Item::RouteLocalnet(link.clone())),
            Row::FwmarkRule {
                ns,
                v6,
                mark,
                mask,
                table,
            } => (ns, Item::FwmarkRule(*v6, *mark, *mask, *table)),
            Row::ServiceClients { ns, subnet, .. } => (ns, Item::ServiceClients(*subnet)),
            Row::Service {
                network, address, ..
            } => (&Ns::Host, Item::Service(*network, *address)),
            Row::FastPath { ns, vxlan, .. } => (ns, Item::FastPath(vxlan.clone())),
            Row::PolicyFilter(filter) => (&Ns::Host, Item::PolicyFilter(filter.key())),
            Row::Neighbour { ns, link, ip, .. } => (ns, Item::Neighbour(link.clone(), *ip)),
            Row::Fdb { ns, link, mac, dst } => {
                let vtep = (*mac == Mac::ANY).then_some(*dst);
                (ns, Item::Fdb(link.clone(), *mac, vtep))
            }
            Row::WireGuard(w) => (&w.ns, Item::WireGuard(w.link.clone())),
            Row::WireGuardPeer(p) => (&p.ns, Item::WireGuardPeer(p.link.clone(), p.public_key)),
            Row::EspKey(key) => (&key.ns, Item::EspKey(key.to, key.spi)),
            Row::EspPolicy(policy) => (&policy.ns, Item::EspPolicy(policy.from, policy.to)),
            Row::Sysctl { ns, key, .. } => (ns, Item::Sysctl(key.clone())),
            Row::NftTable(table) => return Key::nft(table, NftItem::Table),
            Row::NftChain(c) => return Key::nft(&c.table, NftItem::Chain(c.name.clone())),
            Row::NftSet(s) => return Key::nft(&s.table, NftItem::Set(s.name.clone())),
            Row::NftElement(e) => {
                // An interval with equal ends is the same as a single key.
                let end = e.key_end.clone().filter(|end| *end != e.key);
                let item = NftItem::Element(e.set.clone(), e.key.clone(), end);
                return Key::nft(&e.table, item);
            }
            Row::NftRule(r) => {
                let item = NftItem::Rule(r.chain.clone(), r.order, rule_hash(r));
                return Key::nft(&r.table, item);
            }
        };
        Key {
            ns: ns.clone(),
            item,
        }
    }
}

/// Hashes a rule's text (FNV-1a). The result is the same in every run, so that a restarted daemon recognises its rules.
///
/// Bump `ENCODING` if the same text is translated to different kernel expressions; otherwise the rules of an older version
/// are kept.
pub fn rule_hash(rule: &Rule) -> u64 {
    const ENCODING: &str = "1";
    let text = format!("{ENCODING} {}", Body(&rule.body));
    fnv::hash64(text.bytes())
}
