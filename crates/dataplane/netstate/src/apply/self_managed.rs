//! Keeps changes from undoing what a container has done in its [own namespace](Row::SelfManaged).

use std::collections::BTreeSet;

use crate::desired::{Change, Desired};
use crate::error::Error;
use crate::kernel::Kernel;
use crate::nftables::plan::Work;
use crate::row::key::{Item, Key};
use crate::row::nft::{Family, Table};
use crate::row::{LinkKind, Ns, Row};
use crate::rtnetlink::entry;
use crate::sysctl;

/// The name of the link that a row describes, or that it is on.
fn link_of(row: &Row) -> Option<&str> {
    match row {
        Row::Link(link) => Some(&link.name),
        Row::Sysctl { key, .. } => sysctl::link_of(key),
        _ => entry::link_of(row),
    }
}

fn may_be_changed_inside(row: &Row) -> bool {
    matches!(row, Row::Sysctl { .. }) || link_of(row).is_some()
}

/// The namespace and name of the end of a link that a container would see.
fn inner_end(row: &Row) -> Option<(&Ns, &str)> {
    let Row::Link(link) = row else { return None };
    match &link.kind {
        LinkKind::Veth { peer } => Some((&peer.ns, &peer.name)),
        _ => Some((&link.ns, &link.name)),
    }
}

/// If the row describes the outer end of a self-managed namespace's veth pair, or is on it: that end's name, and the namespace.
fn outer_end<'a>(row: &'a Row, desired: &'a Desired) -> Option<(&'a str, &'a Ns)> {
    let name = link_of(row)?;
    let link = desired.get(&Key {
        ns: row.ns(),
        item: Item::Link(name.to_owned()),
    })?;
    let (inside, _) = inner_end(link)?;
    (*inside != row.ns() && desired.is_self_managed(inside)).then_some((name, inside))
}

/// Whether a row needs a veth pair that its container may have deleted. `exists` looks for a link in the row's namespace.
pub fn needs_deleted_link(row: &Row, desired: &Desired, exists: impl Fn(&str) -> bool) -> bool {
    outer_end(row, desired).is_some_and(|(name, _)| !exists(name))
}

impl Kernel {
    /// Returns the changes that may be applied.
    pub(super) fn spare_self_managed(
        &mut self,
        changes: Vec<Change>,
        desired: &Desired,
    ) -> Result<Vec<Change>, Error> {
        let mut set_up = BTreeSet::new();
        for change in &changes {
            if let Some(Row::SelfManaged(ns @ Ns::Named(name))) = &change.new
                && self.namespaces.exists(name)
            {
                set_up.insert(ns.clone());
            }
        }
        let mut spared = Vec::with_capacity(changes.len());
        for change in changes {
            if !self.would_override(&change, &set_up, desired)? {
                spared.push(change);
            }
        }
        let sysctls = sysctls_of_new_links(&spared, desired);
        spared.extend(sysctls);
        Ok(spared)
    }

    /// `set_up` has the namespaces whose rows were applied before they were declared.
    fn would_override(
        &mut self,
        change: &Change,
        set_up: &BTreeSet<Ns>,
        desired: &Desired,
    ) -> Result<bool, Error> {
        let Some(row) = &change.new else {
            return Ok(false);
        };
        let ns = &change.key.ns;
        if set_up.contains(ns) {
            return Ok(may_be_changed_inside(row));
        }
        if let Some((name, inside)) = outer_end(row, desired)
            && (change.old.is_some() || set_up.contains(inside))
        {
            let has_namespace = match ns {
                Ns::Host => true,
                Ns::Named(name) => self.namespaces.exists(name),
            };
            return Ok(!has_namespace || self.link(ns, name)?.is_none());
        }
        // A route moves to another link only if the container has left it in place.
        if let Some(old @ Row::Route(_)) = &change.old
            && desired.is_self_managed(ns)
        {
            let observed = self.observe(ns, desired, false)?;
            let found = observed.entries.get(&change.key);
            return Ok(!found.is_some_and(|found| entry::matches(old, &found.row)));
        }
        Ok(false)
    }

    /// Whether one of the table's chains is bound to a link that its container has deleted or renamed.
    pub fn is_for_deleted_link(&mut self, table: &Table, desired: &Desired) -> bool {
        if table.family != Family::Netdev || !desired.is_self_managed(&table.ns) {
            return false;
        }
        let mut devices = desired.in_ns(&table.ns).filter_map(|(_, row)| match row {
            Row::NftChain(chain) if chain.table == *table => chain.base.as_ref()?.device.as_ref(),
            _ => None,
        });
        devices.any(|device| matches!(self.link(&table.ns, device), Ok(None)))
    }

    /// Leaves out the changes of tables for which [`Self::is_for_deleted_link`] holds.
    pub(super) fn skip_deleted_links(&mut self, work: &mut Work, desired: &Desired) {
        for table in work.tables() {
            if self.is_for_deleted_link(&table, desired) {
                work.changes
                    .retain(|change| change.key.table().as_ref() != Some(&table));
            }
        }
    }
}

/// A new link may take the name of a removed one. The sysctls that both have are not among the changes, and no repair sets them.
fn sysctls_of_new_links(changes: &[Change], desired: &Desired) -> Vec<Change> {
    let created = changes.iter().filter(|change| change.old.is_none());
    let ends = created.filter_map(|change| inner_end(change.new.as_ref()?));
    let removed = changes.iter().filter(|change| change.new.is_none());
    let removed = Vec::from_iter(removed.filter_map(|change| inner_end(change.old.as_ref()?)));
    let mut sysctls = Vec::new();
    for (ns, name) in ends.filter(|end| desired.is_self_managed(end.0) && removed.contains(end)) {
        for (_, row) in desired.in_ns(ns) {
            if matches!(row, Row::Sysctl { .. }) && link_of(row) == Some(name) {
                sysctls.push(Change::update(Some(row.clone()), row.clone()));
            }
        }
    }
    sysctls
}
