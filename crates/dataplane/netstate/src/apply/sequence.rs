//! The order in which a batch of changes is applied.
//!
//! 1. Entries (addresses, routes, neighbours …) and links are removed.
//! 2. Namespaces are created.
//! 3. nftables change, in one transaction per namespace. So rules are in place before the traffic that they are for.
//! 4. Sysctls of namespaces and policy filters are set, and links are created and changed.
//! 5. Chains bound to a link and sysctls of links follow, then WireGuard's settings, entries, ESP, services and fast paths.
//! 6. Policy filters and namespaces are removed.

use std::collections::{BTreeMap, BTreeSet};

use super::batch::{Batch, Mode, Outcome};
use crate::desired::{Change, Desired};
use crate::error::Error;
use crate::kernel::Kernel;
use crate::nftables::plan::Work;
use crate::row::Ns;
use crate::row::key::Item;
use crate::sysctl;

impl Kernel {
    /// Applies changes. With `Mode::StopAtError`, `Outcome::done` has what was done before the error.
    pub fn apply(&mut self, changes: Vec<Change>, desired: &Desired, mode: Mode) -> Outcome {
        let mut nftables: BTreeMap<Ns, Work> = BTreeMap::new();
        let mut rest = Vec::new();
        for change in changes {
            match change.key.item {
                Item::Nft(..) => {
                    let work = nftables.entry(change.key.ns.clone()).or_default();
                    work.changes.push(change);
                }
                _ => rest.push(change),
            }
        }
        self.apply_with_nftables(rest, nftables, desired, mode)
    }

    /// Applies changes, with those of nftables given separately.
    pub fn apply_with_nftables(
        &mut self,
        changes: Vec<Change>,
        nftables: BTreeMap<Ns, Work>,
        desired: &Desired,
        mode: Mode,
    ) -> Outcome {
        let mut batch = Batch {
            kernel: self,
            desired,
            mode,
            outcome: Outcome::default(),
            bridges: BTreeMap::new(),
        };
        if let Err(error) = batch.run(changes, nftables) {
            batch.outcome.errors.push(error);
        }
        batch.outcome
    }
}

fn partition(changes: Vec<Change>, first: impl Fn(&Change) -> bool) -> (Vec<Change>, Vec<Change>) {
    changes.into_iter().partition(first)
}

impl Batch<'_> {
    fn run(&mut self, changes: Vec<Change>, mut nftables: BTreeMap<Ns, Work>) -> Result<(), Error> {
        let changes = self.kernel.spare_self_managed(changes, self.desired)?;
        let is_esp = |c: &Change| matches!(c.key.item, Item::EspKey(..) | Item::EspPolicy(..));
        let (esp, changes) = partition(changes, is_esp);
        let (removed, wanted) = partition(changes, |c| c.new.is_none());
        let is_wireguard =
            |c: &Change| matches!(c.key.item, Item::WireGuard(_) | Item::WireGuardPeer(..));
        let (removed_wireguard, removed) = partition(removed, is_wireguard);
        let (wanted_wireguard, wanted) = partition(wanted, is_wireguard);
        let removed_namespaces: BTreeSet<Ns> = removed
            .iter()
            .filter(|c| c.key.item == Item::Netns)
            .map(|c| c.key.ns.clone())
            .collect();

        self.change_services(&removed)?;
        self.change_fast_paths(&removed);
        self.change_localnets(&removed)?;
        self.change_receive_again(&removed);
        self.remove_entries(&removed, &removed_namespaces)?;
        self.remove_links(&removed)?;
        self.change_wireguard(&removed_wireguard)?;
        for change in wanted.iter().filter(|c| c.key.item == Item::Netns) {
            self.create_netns(change)?;
        }
        let mut bound_to_links = BTreeMap::new();
        for (ns, work) in &mut nftables {
            if !removed_namespaces.contains(ns) {
                bound_to_links.insert(ns, work.split_off_netdev());
                self.change_nftables(ns, work)?;
            } else {
                // The kernel removes the tables with their namespace.
                self.outcome.done.append(&mut work.changes);
            }
        }
        let (link_sysctls, other_sysctls): (Vec<&Change>, Vec<&Change>) = wanted
            .iter()
            .filter(|c| matches!(c.key.item, Item::Sysctl(_)))
            .partition(
                |c| matches!(&c.key.item, Item::Sysctl(key) if sysctl::link_of(key).is_some()),
            );
        self.write_sysctls(&other_sysctls)?;
        self.change_filters(&wanted)?;
        self.create_links(&wanted)?;
        for (ns, mut work) in bound_to_links {
            self.kernel.skip_deleted_links(&mut work, self.desired);
            self.change_nftables(ns, &mut work)?;
        }
        self.write_sysctls(&link_sysctls)?;
        self.change_localnets(&wanted)?;
        self.change_receive_again(&wanted);
        self.change_wireguard(&wanted_wireguard)?;
        self.create_entries(&wanted)?;
        self.change_esp(&esp)?;
        self.change_services(&wanted)?;
        self.change_fast_paths(&wanted);
        self.change_filters(&removed)?;
        for change in removed {
            if change.key.item == Item::Netns {
                self.remove_netns(change)?;
            }
        }
        Ok(())
    }

    fn create_netns(&mut self, change: &Change) -> Result<(), Error> {
        let Ns::Named(name) = &change.key.ns else {
            return Ok(());
        };
        match self.kernel.namespaces.ensure(name) {
            Ok(true) => self.outcome.done.push(change.clone()),
            Ok(false) => {}
            Err(error) => self.note(error)?,
        }
        Ok(())
    }

    fn remove_netns(&mut self, change: Change) -> Result<(), Error> {
        let ns = &change.key.ns;
        let Ns::Named(name) = ns else {
            return Ok(());
        };
        self.kernel.nftables.forget_ns(ns);
        self.kernel.link_names.remove(ns);
        match self.kernel.namespaces.remove(name) {
            Ok(()) => self.outcome.done.push(change),
            Err(error) => self.note(error)?,
        }
        Ok(())
    }
}
