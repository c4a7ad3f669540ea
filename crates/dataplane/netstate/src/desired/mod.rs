//! The desired state: the rows of all owners together.

mod members;
mod peer_entries;

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher as _, RandomState};
use std::sync::Arc;

use self::members::{Member, Members};
use self::peer_entries::{PeerEntries, PeerEntry};
use crate::row::key::{Item, Key};
use crate::row::{FilterKey, Link, LinkKind, Ns, PolicyFilter, Row};

/// An owner's name, such as `network/<id>`, `endpoint/<id>` or `peer/<network>/<endpoint>`, and all its rows.
pub type OwnerRows = (String, Vec<Row>);

/// Two keyed hashes of an owner's name, which take less memory than the name.
type Owner = [u64; 2];

/// One owner's row for an object.
#[derive(Clone, Debug)]
enum Claim {
    Shared(Arc<Declaration>),
    PeerEntry(PeerEntry),
    Member(Arc<Member>),
}

/// A row that one owner has declared, or several in succession. Each container declares the rows of its overlay network.
#[derive(Debug)]
struct Declaration {
    serial: u64,
    row: Row,
}

impl Claim {
    fn row(&self) -> Cow<'_, Row> {
        match self {
            Self::Shared(declaration) => Cow::Borrowed(&declaration.row),
            Self::PeerEntry(entry) => Cow::Owned(entry.row()),
            Self::Member(member) => Cow::Owned(member.filter().into()),
        }
    }
}

/// A change of one object. `old` is `None` if the object is created, `new` if it is removed.
#[derive(Clone, Debug, PartialEq)]
pub struct Change {
    pub key: Key,
    pub old: Option<Row>,
    pub new: Option<Row>,
}

impl Change {
    pub fn update(old: Option<Row>, new: Row) -> Change {
        Change {
            key: new.key(),
            old,
            new: Some(new),
        }
    }

    pub fn removal(old: Row) -> Change {
        Change {
            key: old.key(),
            old: Some(old),
            new: None,
        }
    }

    pub fn reversed(self) -> Change {
        Change {
            key: self.key,
            old: self.new,
            new: self.old,
        }
    }
}

#[derive(Debug, Default)]
pub struct Desired {
    owners: BTreeMap<Owner, Box<[Claim]>>,
    hashers: [RandomState; 2],
    /// The declarations of an object with the numbers of their owners, oldest first. The newest one decides.
    claims: BTreeMap<Key, Vec<(Arc<Declaration>, usize)>>,
    peer_entries: PeerEntries,
    members: Members,
    /// The number of objects.
    len: usize,
    last_serial: u64,
    /// Finds a veth link by the namespace and name of its peer.
    peers: BTreeMap<(Ns, String), Key>,
    /// Finds VLAN, macvlan and ipvlan links by the namespace and name of their parent.
    children: BTreeMap<(Ns, String), BTreeSet<Key>>,
}

/// The claims that [`Desired::set`] replaced, in its order.
#[derive(Debug, Default)]
pub struct Undo(Vec<(Owner, Box<[Claim]>)>);

/// The rows that applied before a change, for the objects that it has touched.
type Before = BTreeMap<Key, Option<Row>>;

impl Desired {
    /// Replaces all rows of these owners. Returns the resulting changes, in key order, and how to undo them.
    pub fn set(&mut self, owners: Vec<OwnerRows>) -> (Vec<Change>, Undo) {
        let (mut undo, mut before) = (Undo::default(), Before::new());
        for (owner, rows) in owners {
            let owner = self
                .hashers
                .each_ref()
                .map(|hasher| hasher.hash_one(&owner));
            let former = self.owners.remove(&owner).unwrap_or_default();
            let mut rows: BTreeMap<Key, Row> = rows.into_iter().map(|r| (r.key(), r)).collect();
            let mut claims = Vec::with_capacity(rows.len());
            for claim in &former {
                let row = claim.row();
                let key = row.key();
                if rows.get(&key) == Some(&row) {
                    rows.remove(&key);
                    claims.push(claim.clone());
                } else {
                    self.release(key, claim, &mut before);
                }
            }
            for (key, row) in rows {
                let mut claim = self.new_claim(&key, row);
                self.add(key, &mut claim, &mut before);
                claims.push(claim);
            }
            if !claims.is_empty() {
                self.owners.insert(owner, claims.into());
            }
            undo.0.push((owner, former));
        }
        (self.changes_since(before), undo)
    }

    pub fn undo(&mut self, undo: Undo) {
        let mut before = Before::new();
        for (owner, mut former) in undo.0.into_iter().rev() {
            for claim in self.owners.remove(&owner).unwrap_or_default() {
                self.release(claim.row().key(), &claim, &mut before);
            }
            for claim in &mut former {
                self.add(claim.row().key(), claim, &mut before);
            }
            if !former.is_empty() {
                self.owners.insert(owner, former);
            }
        }
        self.changes_since(before);
    }

    fn new_claim(&mut self, key: &Key, row: Row) -> Claim {
        self.last_serial += 1;
        let serial = self.last_serial;
        if let Some(entry) = PeerEntry::of_row(&row, serial) {
            return Claim::PeerEntry(entry);
        }
        if let Some(member) = Member::of_row(&row, serial) {
            return Claim::Member(Arc::new(member));
        }
        Claim::Shared(match self.claims.get(key).and_then(|all| all.last()) {
            Some((newest, _)) if newest.row == row => newest.clone(),
            _ => Arc::new(Declaration { serial, row }),
        })
    }

    fn remember(&self, key: &Key, before: &mut Before) {
        if !before.contains_key(key) {
            before.insert(key.clone(), self.row(key).map(Cow::into_owned));
        }
    }

    fn add(&mut self, key: Key, claim: &mut Claim, before: &mut Before) {
        self.remember(&key, before);
        let declaration = match claim {
            Claim::PeerEntry(entry) => return self.peer_entries.insert(entry),
            Claim::Member(member) => return self.members.insert(member.clone()),
            Claim::Shared(declaration) => declaration,
        };
        // Nearly all objects have one declaration.
        let all = self
            .claims
            .entry(key)
            .or_insert_with(|| Vec::with_capacity(1));
        match all.binary_search_by_key(&declaration.serial, |(other, _)| other.serial) {
            Ok(at) => all[at].1 += 1,
            Err(at) => all.insert(at, (declaration.clone(), 1)),
        }
    }

    fn release(&mut self, key: Key, claim: &Claim, before: &mut Before) {
        self.remember(&key, before);
        let declaration = match claim {
            Claim::PeerEntry(entry) => return self.peer_entries.remove(entry),
            Claim::Member(member) => return self.members.remove(member),
            Claim::Shared(declaration) => declaration,
        };
        let Some(all) = self.claims.get_mut(&key) else {
            return;
        };
        all.retain_mut(|(other, owners)| {
            *owners -= usize::from(other.serial == declaration.serial);
            *owners > 0
        });
        if all.is_empty() {
            self.claims.remove(&key);
        }
    }

    /// Also brings the indexes up to date.
    fn changes_since(&mut self, before: Before) -> Vec<Change> {
        let mut changes = Vec::new();
        for (key, old) in before {
            let new = self.row(&key).map(Cow::into_owned);
            if old != new {
                self.len = self.len + usize::from(new.is_some()) - usize::from(old.is_some());
                self.update_indexes(old.as_ref(), new.as_ref());
                changes.push(Change { key, old, new });
            }
        }
        changes
    }

    fn update_indexes(&mut self, old: Option<&Row>, new: Option<&Row>) {
        // Another link of the same batch may have taken the peer's name.
        if let Some(peer) = old.and_then(peer)
            && self.peers.get(&peer) == old.map(Row::key).as_ref()
        {
            self.peers.remove(&peer);
        }
        if let Some((row, peer)) = new.and_then(|row| Some((row, peer(row)?))) {
            self.peers.insert(peer, row.key());
        }
        if let Some((row, parent)) = old.and_then(|row| Some((row, parent(row)?)))
            && let Some(children) = self.children.get_mut(&parent)
        {
            children.remove(&row.key());
            if children.is_empty() {
                self.children.remove(&parent);
            }
        }
        if let Some((row, parent)) = new.and_then(|row| Some((row, parent(row)?))) {
            self.children.entry(parent).or_default().insert(row.key());
        }
    }

    /// Finds a row of any kind.
    pub fn row(&self, key: &Key) -> Option<Cow<'_, Row>> {
        self.peer_entries
            .get(key)
            .or_else(|| self.members.get(key))
            .map(Cow::Owned)
            .or_else(|| self.get(key).map(Cow::Borrowed))
    }

    /// Finds a row that is no neighbour, forwarding entry, nexthop or member of a filter. [`Self::from`] and [`Self::in_ns`] leave those out, too.
    pub fn get(&self, key: &Key) -> Option<&Row> {
        Some(&self.claims.get(key)?.last()?.0.row)
    }

    /// The neighbours, forwarding entries and nexthops of a namespace.
    pub fn peer_entries_in<'a>(&'a self, ns: &'a Ns) -> impl Iterator<Item = Row> + use<'a> {
        self.peer_entries.in_ns(ns)
    }

    /// The rules, endpoints and members of the policy filters, in that order.
    pub fn policy_filters(&self) -> impl Iterator<Item = Cow<'_, PolicyFilter>> {
        let first = Key {
            ns: Ns::Host,
            item: Item::PolicyFilter(FilterKey::Rules(0)),
        };
        let others = self.from(&first).map_while(|(_, row)| match row {
            Row::PolicyFilter(filter) => Some(Cow::Borrowed(&**filter)),
            _ => None,
        });
        others.chain(self.members.iter().map(Cow::Owned))
    }

    /// Finds the veth link that has this peer.
    pub fn link_of_peer(&self, ns: &Ns, name: &str) -> Option<&Key> {
        self.peers.get(&(ns.clone(), name.to_owned()))
    }

    /// Finds the links that are stacked on this one.
    pub fn children_of(&self, ns: &Ns, name: &str) -> impl Iterator<Item = &Key> {
        let children = self.children.get(&(ns.clone(), name.to_owned()));
        children.into_iter().flatten()
    }

    /// Names of the veth peers in a namespace, with the keys of their links.
    pub fn peers_in<'a>(&'a self, ns: &'a Ns) -> impl Iterator<Item = (&'a str, &'a Key)> {
        self.peers
            .range((ns.clone(), String::new())..)
            .take_while(move |((n, _), _)| n == ns)
            .map(|((_, name), key)| (name.as_str(), key))
    }

    /// All rows from `first` on, in key order.
    pub fn from<'a>(&'a self, first: &Key) -> impl Iterator<Item = (&'a Key, &'a Row)> + use<'a> {
        self.claims
            .range(first.clone()..)
            .filter_map(|(key, claims)| Some((key, &claims.last()?.0.row)))
    }

    /// The rows of one namespace, in key order.
    pub fn in_ns<'a>(&'a self, ns: &'a Ns) -> impl Iterator<Item = (&'a Key, &'a Row)> + use<'a> {
        self.from(&Key::first(ns))
            .take_while(move |(key, _)| key.ns == *ns)
    }

    /// All namespaces that have rows or veth peers in them.
    pub fn namespaces(&self) -> BTreeSet<Ns> {
        let mut found = BTreeSet::new();
        let mut from = Ns::Host;
        loop {
            let rows = self
                .claims
                .range(Key::first(&from)..)
                .next()
                .map(|(key, _)| &key.ns);
            let peers = self
                .peers
                .range((from.clone(), String::new())..)
                .next()
                .map(|((ns, _), _)| ns);
            let next = [rows, peers, self.peer_entries.namespace_from(&from)];
            let Some(ns) = next.into_iter().flatten().min() else {
                return found;
            };
            found.insert(ns.clone());
            // The first name that sorts after it.
            from = Ns::Named(match ns {
                Ns::Host => String::new(),
                Ns::Named(name) => format!("{name}\0"),
            });
        }
    }

    pub fn has_rows_in(&self, ns: &Ns) -> bool {
        self.in_ns(ns).next().is_some()
            || self.peers_in(ns).next().is_some()
            || self.peer_entries_in(ns).next().is_some()
    }

    pub fn has_netns(&self, ns: &Ns) -> bool {
        self.claims.contains_key(&Key {
            ns: ns.clone(),
            item: Item::Netns,
        })
    }

    pub fn is_self_managed(&self, ns: &Ns) -> bool {
        self.claims.contains_key(&Key {
            ns: ns.clone(),
            item: Item::SelfManaged,
        })
    }

    /// Whether the link is a veth with its peer in a self-managed namespace.
    pub fn has_self_managed_peer(&self, link: &Link) -> bool {
        matches!(&link.kind, LinkKind::Veth { peer } if self.is_self_managed(&peer.ns))
    }

    pub fn len(&self) -> usize {
        self.len
    }
}

fn peer(row: &Row) -> Option<(Ns, String)> {
    match row {
        Row::Link(link) => match &link.kind {
            LinkKind::Veth { peer } => Some((peer.ns.clone(), peer.name.clone())),
            _ => None,
        },
        _ => None,
    }
}

fn parent(row: &Row) -> Option<(Ns, String)> {
    match row {
        Row::Link(link) => link
            .parent()
            .map(|(ns, name)| (ns.clone(), name.to_owned())),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::row::Mac;

    fn fdb(mac: u8, dst: u8) -> Row {
        Row::Fdb {
            ns: Ns::Named("n".into()),
            link: "vxlan0".into(),
            mac: Mac([2, 0, 0, 0, 0, mac]),
            dst: [192, 0, 2, dst].into(),
        }
    }

    fn rows_of(owner: &str, rows: &[Row]) -> Vec<OwnerRows> {
        vec![(owner.into(), rows.to_vec())]
    }

    #[test]
    fn row_is_removed_with_its_last_owner() {
        let mut desired = Desired::default();
        assert_eq!(desired.set(rows_of("a", &[fdb(1, 1)])).0.len(), 1);
        assert_eq!(desired.set(rows_of("b", &[fdb(1, 1)])).0, []);
        assert_eq!(desired.set(rows_of("a", &[])).0, []);
        let (changes, _) = desired.set(rows_of("b", &[]));
        assert_eq!(
            (changes.len(), changes[0].old.clone()),
            (1, Some(fdb(1, 1)))
        );
        assert_eq!(desired.len(), 0);
    }

    #[test]
    fn newest_claim_wins_and_the_older_one_applies_again_after_it() {
        let mut desired = Desired::default();
        desired.set(rows_of("old", &[fdb(1, 1)]));
        let (changes, _) = desired.set(rows_of("new", &[fdb(1, 2)]));
        assert_eq!(
            changes[0].clone().reversed().old,
            Some(fdb(1, 2)),
            "the newer claim wins"
        );
        // Repeating an older claim does not make it the newest.
        assert_eq!(desired.set(rows_of("old", &[fdb(1, 1)])).0, []);
        assert_eq!(desired.set(rows_of("new", &[])).0[0].new, Some(fdb(1, 1)));
    }

    /// Rows of all forms: few objects with few contents.
    fn row(object: u8, contents: u8) -> Row {
        let ns = Ns::Named("n".into());
        match object {
            0..2 => fdb(object, contents),
            2 => Row::Neighbour {
                ns,
                link: "vxlan0".into(),
                ip: [10, 0, 0, 1].into(),
                mac: Mac([contents; 6]),
            },
            3 => Row::Nexthop(crate::Nexthop {
                ns,
                id: 1,
                via: [10, 0, 0, 1].into(),
                link: contents.to_string(),
            }),
            4 => Row::Fdb {
                ns,
                link: "vxlan0".into(),
                mac: Mac::ANY,
                dst: [192, 0, 2, contents].into(),
            },
            5..7 => Row::from(PolicyFilter::Member {
                network: 1,
                address: [10, 0, 0, object].into(),
                id: contents.into(),
                group: 0,
                proof: crate::Proof::None,
            }),
            _ => Row::Sysctl {
                ns,
                key: object.to_string(),
                value: contents.to_string(),
            },
        }
    }

    proptest! {
        #[test]
        fn the_newest_claims_apply_also_after_an_undo(
            steps in proptest::collection::vec(
                (0..4u8, proptest::collection::vec((0..9u8, 0..3u8), 0..5), any::<bool>()), 1..24),
        ) {
            let ns = Ns::Named("n".into());
            let mut desired = Desired::default();
            // All claims, oldest first; and what the changes have made of the kernel.
            let mut claims: Vec<(u8, Row)> = Vec::new();
            let mut kernel: BTreeMap<Key, Row> = BTreeMap::new();
            for (owner, rows, is_undone) in steps {
                let rows = rows.into_iter().map(|(object, contents)| row(object, contents));
                let rows: BTreeMap<Key, Row> = rows.map(|row| (row.key(), row)).collect();
                let rows: Vec<Row> = rows.into_values().collect();
                let (changes, undo) = desired.set(vec![(owner.to_string(), rows.clone())]);
                if is_undone {
                    desired.undo(undo);
                } else {
                    claims.retain(|(of, row)| *of != owner || rows.contains(row));
                    let new = rows.into_iter().map(|row| (owner, row));
                    let new: Vec<_> = new.filter(|claim| !claims.contains(claim)).collect();
                    claims.extend(new);
                    for change in changes {
                        prop_assert_eq!(kernel.remove(&change.key), change.old);
                        kernel.extend(change.new.map(|row| (change.key, row)));
                    }
                }
                let newest = claims.iter().map(|(_, row)| (row.key(), row.clone()));
                prop_assert_eq!(&kernel, &newest.collect());
                let all = desired.in_ns(&ns).map(|(_, row)| row.clone());
                let all = all.chain(desired.peer_entries_in(&ns));
                let all = all.chain(desired.policy_filters().map(|filter| filter.into_owned().into()));
                prop_assert_eq!(&kernel, &all.map(|row| (row.key(), row)).collect());
                prop_assert_eq!(desired.len(), kernel.len());
                prop_assert_eq!(desired.namespaces().contains(&ns), kernel.keys().any(|key| key.ns == ns));
            }
        }
    }
}
