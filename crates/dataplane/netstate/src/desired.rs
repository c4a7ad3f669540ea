//! The desired state: the rows of all owners together.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::row::key::{Item, Key};
use crate::row::{LinkKind, Ns, Row};

/// An owner's name, such as `network/<id>`, `endpoint/<id>` or `peer/<network>/<endpoint>`, and all its rows.
pub type OwnerRows = (String, Vec<Row>);

/// One owner's row for an object.
#[derive(Clone, Debug, PartialEq)]
struct Claim {
    owner: Arc<str>,
    row: Row,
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
    owners: BTreeMap<Arc<str>, Box<[Key]>>,
    /// All claims on an object, oldest first. The newest one decides.
    claims: BTreeMap<Key, Vec<Claim>>,
    /// Finds a veth link by the namespace and name of its peer.
    peers: BTreeMap<(Ns, String), Key>,
    /// Finds VLAN, macvlan and ipvlan links by the namespace and name of their parent.
    children: BTreeMap<(Ns, String), BTreeSet<Key>>,
}

/// The entries that [`Desired::set`] overwrote.
#[derive(Debug, Default)]
pub struct Undo {
    owners: BTreeMap<Arc<str>, Box<[Key]>>,
    claims: BTreeMap<Key, Vec<Claim>>,
}

impl Desired {
    /// Replaces all rows of these owners. Returns the resulting changes, in key order, and how to undo them.
    pub fn set(&mut self, owners: Vec<OwnerRows>) -> (Vec<Change>, Undo) {
        let mut undo = Undo::default();
        for (owner, rows) in owners {
            let owner: Arc<str> = owner.into();
            let former = self.owners.remove(&owner).unwrap_or_default();
            undo.owners
                .entry(owner.clone())
                .or_insert_with(|| former.clone());
            let rows: BTreeMap<Key, Row> = rows.into_iter().map(|row| (row.key(), row)).collect();
            for key in former.iter().filter(|key| !rows.contains_key(key)) {
                let claims = self.claims_to_change(&mut undo, key);
                claims.retain(|claim| claim.owner != owner);
            }
            if !rows.is_empty() {
                self.owners
                    .insert(owner.clone(), rows.keys().cloned().collect());
            }
            for (key, row) in rows {
                let old = self.claims.get(&key).into_iter().flatten();
                if old.into_iter().any(|c| c.owner == owner && c.row == row) {
                    continue;
                }
                let claims = self.claims_to_change(&mut undo, &key);
                claims.retain(|claim| claim.owner != owner);
                // Nearly all objects have one owner.
                claims.reserve_exact(1);
                claims.push(Claim {
                    owner: owner.clone(),
                    row,
                });
            }
        }
        let mut changes = Vec::new();
        for (key, before) in &undo.claims {
            let old = before.last().map(|c| c.row.clone());
            self.drop_if_unclaimed(key);
            let new = self.get(key).cloned();
            self.update_indexes(old.as_ref(), new.as_ref());
            if old != new {
                let key = key.clone();
                changes.push(Change { key, old, new });
            }
        }
        (changes, undo)
    }

    /// The claims on an object, after saving them for undo.
    fn claims_to_change(&mut self, undo: &mut Undo, key: &Key) -> &mut Vec<Claim> {
        let claims = self.claims.entry(key.clone()).or_default();
        undo.claims
            .entry(key.clone())
            .or_insert_with(|| claims.clone());
        claims
    }

    pub fn undo(&mut self, undo: Undo) {
        for (owner, keys) in undo.owners {
            if keys.is_empty() {
                self.owners.remove(&owner);
            } else {
                self.owners.insert(owner, keys);
            }
        }
        for (key, before) in undo.claims {
            let old = before.last().map(|c| c.row.clone());
            let new = self.get(&key).cloned();
            self.claims.insert(key.clone(), before);
            self.drop_if_unclaimed(&key);
            self.update_indexes(new.as_ref(), old.as_ref());
        }
    }

    fn drop_if_unclaimed(&mut self, key: &Key) {
        if self.claims.get(key).is_some_and(Vec::is_empty) {
            self.claims.remove(key);
        }
    }

    fn update_indexes(&mut self, old: Option<&Row>, new: Option<&Row>) {
        if let Some(peer) = old.and_then(peer) {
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

    pub fn get(&self, key: &Key) -> Option<&Row> {
        Some(&self.claims.get(key)?.last()?.row)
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
            .filter_map(|(key, claims)| Some((key, &claims.last()?.row)))
    }

    /// The rows of one namespace, in key order.
    pub fn in_ns<'a>(&'a self, ns: &'a Ns) -> impl Iterator<Item = (&'a Key, &'a Row)> + use<'a> {
        self.from(&Key::first(ns))
            .take_while(move |(key, _)| key.ns == *ns)
    }

    /// All namespaces that have rows or veth peers in them.
    pub fn namespaces(&self) -> BTreeSet<Ns> {
        let mut found: Vec<&Ns> = self.claims.keys().map(|key| &key.ns).collect();
        found.dedup();
        found.extend(self.peers.keys().map(|(ns, _)| ns));
        found.into_iter().cloned().collect()
    }

    pub fn has_netns(&self, ns: &Ns) -> bool {
        self.claims.contains_key(&Key {
            ns: ns.clone(),
            item: Item::Netns,
        })
    }

    pub fn len(&self) -> usize {
        self.claims.len()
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

    proptest! {
        #[test]
        fn undo_restores_the_state_and_changes_describe_the_difference(
            steps in proptest::collection::vec(
                (0..3u8, proptest::collection::vec((0..4u8, 0..3u8), 0..5)), 1..12),
        ) {
            let mut desired = Desired::default();
            let mut model: BTreeMap<Key, Row> = BTreeMap::new();
            for (owner, rows) in steps {
                let rows: Vec<Row> = rows.into_iter().map(|(m, d)| fdb(m, d)).collect();
                let before = format!("{desired:?}");
                let (_, undo) = desired.set(vec![(owner.to_string(), rows.clone())]);
                desired.undo(undo);
                prop_assert_eq!(&before, &format!("{desired:?}"));

                let (changes, _) = desired.set(vec![(owner.to_string(), rows)]);
                for change in changes {
                    prop_assert_eq!(model.get(&change.key), change.old.as_ref());
                    match change.new {
                        Some(row) => model.insert(change.key, row),
                        None => model.remove(&change.key),
                    };
                }
                let ns = Ns::Named("n".into());
                let now: BTreeMap<Key, Row> =
                    desired.in_ns(&ns).map(|(k, r)| (k.clone(), r.clone())).collect();
                prop_assert_eq!(&now, &model);
            }
        }
    }
}
