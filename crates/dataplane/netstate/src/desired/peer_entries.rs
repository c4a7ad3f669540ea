//! Claims on neighbours, forwarding entries and nexthops, in a compact form: a host has three for each container of other hosts.

use std::cmp::Ordering;
use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use crate::row::key::{Item, Key};
use crate::row::{Mac, Nexthop, Ns, Row};

const NO_ADDRESS: IpAddr = IpAddr::V4(Ipv4Addr::UNSPECIFIED);

/// One owner's claim. Claims sort by their object, and then from old to new.
#[derive(Clone, Debug)]
pub struct PeerEntry {
    /// Namespace and name of the link.
    link: Arc<(Ns, String)>,
    contents: Contents,
    serial: u64,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Contents {
    Neighbour(IpAddr, Mac),
    Fdb(Mac, IpAddr),
    Nexthop(u32, IpAddr),
}

impl PeerEntry {
    /// `None` for other kinds of rows.
    pub fn of_row(row: &Row, serial: u64) -> Option<Self> {
        let (ns, link, contents) = match row {
            Row::Neighbour { ns, link, ip, mac } => (ns, link, Contents::Neighbour(*ip, *mac)),
            Row::Fdb { ns, link, mac, dst } => (ns, link, Contents::Fdb(*mac, *dst)),
            Row::Nexthop(n) => (&n.ns, &n.link, Contents::Nexthop(n.id, n.via)),
            _ => return None,
        };
        Some(Self::new(ns, link, contents, serial))
    }

    /// Sorts after all claims on the object.
    fn of_key(key: &Key) -> Option<Self> {
        let (link, contents) = match &key.item {
            Item::Neighbour(link, ip) => (&link[..], Contents::Neighbour(*ip, Mac::ANY)),
            Item::Fdb(link, mac, dst) => {
                (&link[..], Contents::Fdb(*mac, dst.unwrap_or(NO_ADDRESS)))
            }
            Item::Nexthop(id) => ("", Contents::Nexthop(*id, NO_ADDRESS)),
            _ => return None,
        };
        Some(Self::new(&key.ns, link, contents, u64::MAX))
    }

    fn new(ns: &Ns, link: &str, contents: Contents, serial: u64) -> Self {
        let link = Arc::new((ns.clone(), link.to_owned()));
        Self {
            link,
            contents,
            serial,
        }
    }

    pub fn row(&self) -> Row {
        let (ns, link) = (*self.link).clone();
        match self.contents {
            Contents::Neighbour(ip, mac) => Row::Neighbour { ns, link, ip, mac },
            Contents::Fdb(mac, dst) => Row::Fdb { ns, link, mac, dst },
            Contents::Nexthop(id, via) => Row::Nexthop(Nexthop { ns, id, via, link }),
        }
    }

    /// Compares as [`Key`]s do, though in another order.
    fn compare_objects(&self, other: &Self) -> Ordering {
        use Contents::{Fdb, Neighbour, Nexthop};
        let is_same_link = Arc::ptr_eq(&self.link, &other.link);
        let by = |part: fn(&Self, &Self) -> Ordering| match is_same_link {
            true => Ordering::Equal,
            false => part(self, other),
        };
        let by_link = || by(|a, b| a.link.1.cmp(&b.link.1));
        by(|a, b| a.link.0.cmp(&b.link.0)).then_with(|| match (self.contents, other.contents) {
            (Neighbour(a, _), Neighbour(b, _)) => by_link().then(a.cmp(&b)),
            (Fdb(Mac::ANY, a), Fdb(Mac::ANY, b)) => by_link().then(a.cmp(&b)),
            (Fdb(a, _), Fdb(b, _)) => by_link().then(a.cmp(&b)),
            (Nexthop(a, _), Nexthop(b, _)) => a.cmp(&b),
            (Neighbour(..), _) | (_, Nexthop(..)) => Ordering::Less,
            _ => Ordering::Greater,
        })
    }
}

impl Ord for PeerEntry {
    fn cmp(&self, other: &Self) -> Ordering {
        self.compare_objects(other)
            .then(self.serial.cmp(&other.serial))
    }
}

impl PartialOrd for PeerEntry {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for PeerEntry {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for PeerEntry {}

#[derive(Debug, Default)]
pub struct PeerEntries(BTreeSet<PeerEntry>);

impl PeerEntries {
    /// Lets the entry share its link with a neighbour in the set.
    pub fn insert(&mut self, entry: &mut PeerEntry) {
        let is_on_link = |other: &&PeerEntry| other.link == entry.link;
        let before = self.0.range(..&*entry).next_back().filter(is_on_link);
        if let Some(other) = before.or_else(|| self.0.range(&*entry..).next().filter(is_on_link)) {
            entry.link = other.link.clone();
        }
        self.0.insert(entry.clone());
    }

    pub fn remove(&mut self, entry: &PeerEntry) {
        self.0.remove(entry);
    }

    pub fn get(&self, key: &Key) -> Option<Row> {
        let last = PeerEntry::of_key(key)?;
        let newest = self.0.range(..=&last).next_back()?;
        newest.compare_objects(&last).is_eq().then(|| newest.row())
    }

    /// The rows that apply in a namespace.
    pub fn in_ns<'a>(&'a self, ns: &'a Ns) -> impl Iterator<Item = Row> + use<'a> {
        let first = PeerEntry::new(ns, "", Contents::Neighbour(NO_ADDRESS, Mac::ANY), 0);
        let mut claims = self
            .0
            .range(first..)
            .take_while(move |e| e.link.0 == *ns)
            .peekable();
        std::iter::from_fn(move || {
            let mut newest = claims.next()?;
            while let Some(newer) = claims.next_if(|next| next.compare_objects(newest).is_eq()) {
                newest = newer;
            }
            Some(newest.row())
        })
    }

    /// The first namespace with entries that does not sort before this one.
    pub fn namespace_from(&self, ns: &Ns) -> Option<&Ns> {
        let first = PeerEntry::new(ns, "", Contents::Neighbour(NO_ADDRESS, Mac::ANY), 0);
        self.0.range(first..).next().map(|entry| &entry.link.0)
    }
}
