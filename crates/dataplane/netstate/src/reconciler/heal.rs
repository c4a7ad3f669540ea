//! Compares the kernel with the desired rows, and repairs the differences.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use super::{Dirty, Reconciler, count};
use crate::apply::{Mode, Outcome};
use crate::bpf::Balancer;
use crate::desired::Change;
use crate::drift::{self, Drift};
use crate::error::Error;
use crate::host_firewall::Keeper;
use crate::nftables::diff::{self, Fix};
use crate::nftables::plan::Work;
use crate::nftables::read;
use crate::report::{Comparison, Difference};
use crate::row::nft::Table;
use crate::row::{Ns, Row};

/// The number of containers' namespaces whose leftovers a starting daemon waits for.
const SWEPT_AT_ONCE: usize = 32;

const PROGRAMS_MISSING: &str = "eBPF programs of the containers' cgroup were missing";

/// The differences in a namespace, and errors while reading it.
#[derive(Default)]
struct Differences {
    drifts: Vec<Drift>,
    nftables: Vec<(String, Fix)>,
    errors: Vec<Error>,
}

fn difference((text, change): Drift) -> Option<Difference> {
    let row = change.new.or(change.old)?;
    Some(Difference { row, text })
}

impl Reconciler {
    /// Restores what recreated links have lost: their addresses, routes and neighbours. Returns descriptions of what was
    /// missing.
    pub(super) fn restore_entries(&mut self, outcome: &Outcome) -> (Vec<String>, Vec<Error>) {
        let (mut texts, mut errors) = (Vec::new(), Vec::new());
        for ns in &outcome.links_recreated_in {
            match self.drifts(ns) {
                Ok(drifts) => {
                    let (found, changes): (Vec<String>, Vec<Change>) = drifts.into_iter().unzip();
                    let rows = changes.iter().filter_map(|change| change.new.as_ref());
                    errors.extend(self.prepare_forwarding(rows).err());
                    let outcome = self.kernel.apply(changes, &self.desired, Mode::Continue);
                    texts.extend(found);
                    errors.extend(outcome.errors);
                }
                Err(error) => errors.push(error),
            }
        }
        (texts, errors)
    }

    /// Compares everything now and repairs it. Returns descriptions of the differences.
    pub fn audit(&mut self) -> Vec<String> {
        let mut texts = Vec::from_iter(self.reattach_programs());
        let namespaces = self.desired.namespaces();
        let missing = namespaces
            .iter()
            .filter_map(|ns| self.missing_namespace(ns))
            .collect();
        texts.extend(self.repair(missing, BTreeMap::new(), Vec::new()));
        for ns in namespaces {
            texts.extend(self.audit_namespace(&ns));
        }
        texts
    }

    pub(super) fn audit_namespace(&mut self, ns: &Ns) -> Vec<String> {
        // It may have been removed with its container since the round began.
        if !self.desired.has_rows_in(ns) {
            return Vec::new();
        }
        let missing = Vec::from_iter(self.missing_namespace(ns));
        let mut texts = self.repair(missing, BTreeMap::new(), Vec::new());
        texts.extend(self.heal(ns, Dirty::all_declared()));
        let repaired = self.kernel.repair_fast_paths(ns, &self.desired);
        count(&self.counters.healed, repaired.len());
        texts.extend(repaired);
        if *ns == Ns::Host {
            let filters = self.filter_drifts();
            texts.extend(self.repair(filters, BTreeMap::new(), Vec::new()));
        }
        texts
    }

    fn filter_drifts(&mut self) -> Vec<Drift> {
        let rows = self.kernel.compare_filters(&self.desired).into_iter();
        rows.map(|row| (format!("{row} was incomplete"), Change::update(None, row)))
            .collect()
    }

    /// Attaches our BPF programs to the containers' cgroup again if somebody removed them.
    pub(super) fn reattach_programs(&mut self) -> Option<String> {
        let result = self.detached_balancer()?.reattach();
        match result {
            Ok(()) => {
                tracing::info!("healed: {PROGRAMS_MISSING}");
                count(&self.counters.healed, 1);
            }
            Err(error) => {
                tracing::warn!(%error, "cannot attach eBPF programs to the containers' cgroup");
                count(&self.counters.failed, 1);
            }
        }
        Some(PROGRAMS_MISSING.into())
    }

    fn detached_balancer(&self) -> Option<&Balancer> {
        self.kernel.balancer.as_ref().filter(|b| !b.is_attached())
    }

    /// Compares everything now and repairs nothing.
    pub fn compare(&mut self) -> Comparison {
        let mut differences: Vec<Difference> = Vec::new();
        let namespaces = self.desired.namespaces();
        let drifts = namespaces
            .iter()
            .filter_map(|ns| self.missing_namespace(ns));
        differences.extend(drifts.filter_map(difference));
        differences.extend(self.filter_drifts().into_iter().filter_map(difference));
        differences.extend(self.detached_balancer().map(|_| Difference {
            row: Row::Netns(Ns::Host),
            text: PROGRAMS_MISSING.into(),
        }));
        for ns in namespaces {
            let found = self.differences(&ns, &Dirty::all_declared());
            differences.extend(found.drifts.into_iter().filter_map(difference));
            let tables = found.nftables.into_iter();
            differences.extend(tables.filter_map(|(text, fix)| match fix {
                Fix::Row(change) => difference((text, *change)),
                Fix::Rebuild(table) | Fix::RefillChain(table, _) => {
                    let row = Row::NftTable(table);
                    Some(Difference { row, text })
                }
            }));
            let fast_paths = self.kernel.compare_fast_paths(&ns, &self.desired);
            differences.extend(
                fast_paths
                    .into_iter()
                    .map(|(row, text)| Difference { row, text }),
            );
            differences.extend(found.errors.into_iter().map(|error| Difference {
                row: Row::Netns(ns.clone()),
                text: error.to_string(),
            }));
        }
        Comparison {
            stats: self.counters.stats(),
            paused_for: self.paused_until.saturating_duration_since(Instant::now()),
            differences,
        }
    }

    /// Finds out whether somebody has removed the name of a declared namespace.
    fn missing_namespace(&self, ns: &Ns) -> Option<Drift> {
        let Ns::Named(name) = ns else { return None };
        (self.desired.has_netns(ns) && !self.kernel.namespaces.exists(name)).then(|| {
            let row = Row::Netns(ns.clone());
            (format!("{row} was missing"), Change::update(None, row))
        })
    }

    /// Removes objects that are ours but that nobody has declared, now and from now on. Returns how many there were, plus the
    /// number of other differences that were repaired on the way. On a dense host, most containers' namespaces follow
    /// between the next jobs, and do not count.
    pub fn remove_leftovers(&mut self) -> usize {
        self.remove_undeclared = true;
        self.host_firewall
            .iter()
            .for_each(Keeper::remove_undeclared);
        // Before their links, to which they still lead packets.
        let fast_paths = self.kernel.remove_undeclared_fast_paths(&self.desired);
        if self.desired.get(&Row::ReceiveAgain.key()).is_none() {
            // This fails on a host without eBPF, which has no such program either.
            let _ = self.kernel.set_receive_again(false);
        }
        let mut leftovers = Vec::new();
        let mut namespaces = self.desired.namespaces();
        namespaces.insert(Ns::Host);
        for name in self.kernel.namespaces.names() {
            let ns = Ns::Named(name);
            if namespaces.contains(&ns) {
                continue;
            }
            // Delete its links first. The kernel destroys a namespace some time later, and until then a VXLAN device in it
            // would block its VNI.
            if self.kernel.namespaces.get(&ns).is_ok() {
                namespaces.insert(ns.clone());
            }
            let row = Row::Netns(ns);
            let text = format!("{row} was not wanted");
            leftovers.push((text, Change::removal(row)));
        }
        let filters = self.kernel.remove_undeclared_filters(&self.desired);
        let filters = filters.inspect_err(
            |error| tracing::warn!(%error, "cannot remove policy filters of a previous run"),
        );
        let mut removed = fast_paths + filters.unwrap_or_default();
        let of_containers = namespaces.iter().filter(|ns| self.is_of_container(ns));
        self.unswept = of_containers.skip(SWEPT_AT_ONCE).cloned().collect();
        for ns in &namespaces - &self.unswept {
            removed += self.heal(&ns, Dirty::everything()).len();
        }
        removed += self.repair(leftovers, BTreeMap::new(), Vec::new()).len();
        match self.kernel.remove_undeclared_services(&self.desired) {
            Ok(services) => removed + services,
            Err(error) => {
                tracing::warn!(%error, "cannot remove services of a previous run from the eBPF maps");
                removed
            }
        }
    }

    /// Whether all declared links in a namespace are the peers of veth links.
    fn is_of_container(&self, ns: &Ns) -> bool {
        *ns != Ns::Host
            && self.desired.has_netns(ns)
            && !self
                .desired
                .in_ns(ns)
                .any(|(_, row)| matches!(row, Row::Link(_)))
    }

    /// Removes the leftovers in one of the namespaces that [`Self::remove_leftovers`] has left for later.
    pub(super) fn sweep_next(&mut self) {
        if let Some(ns) = self.unswept.pop_first()
            && self.desired.has_rows_in(&ns)
        {
            self.heal(&ns, Dirty::everything());
        }
    }

    /// Compares the dirty parts of a namespace with the desired rows and repairs the differences. Returns descriptions of
    /// them.
    pub(super) fn heal(&mut self, ns: &Ns, mut dirty: Dirty) -> Vec<String> {
        if !dirty.rtnetlink && !dirty.links.is_empty() {
            let kernel = &mut self.kernel;
            dirty.rtnetlink = kernel.have_links_drifted(ns, &self.desired, &dirty.links);
        }
        let found = self.differences(ns, &dirty);
        let (mut nftables, mut texts) = (BTreeMap::new(), Vec::new());
        let mut work = Work::default();
        for (text, fix) in found.nftables {
            texts.push(text);
            match fix {
                Fix::Row(change) => work.changes.push(*change),
                Fix::Rebuild(table) => drop(work.rebuild.insert(table)),
                Fix::RefillChain(table, chain) => drop(work.refill.insert((table, chain))),
            }
        }
        if !work.is_empty() {
            nftables.insert(ns.clone(), work);
        }
        let mut texts = self.repair(found.drifts, nftables, texts);
        for error in found.errors {
            count(&self.counters.failed, 1);
            tracing::warn!(netns = %ns, %error, "cannot compare network namespace with its desired state");
            texts.push(error.to_string());
        }
        texts
    }

    fn differences(&mut self, ns: &Ns, dirty: &Dirty) -> Differences {
        let mut found = Differences::default();
        if dirty.rtnetlink {
            match self.drifts(ns) {
                Ok(drifts) => found.drifts = drifts,
                Err(error) => found.errors.push(error),
            }
        }
        if dirty.nftables {
            self.compare_tables(ns, dirty.undeclared_tables, &mut found);
        }
        found
    }

    /// Compares links, entries and sysctls of a namespace.
    fn drifts(&mut self, ns: &Ns) -> Result<Vec<Drift>, Error> {
        if self.desired.is_self_managed(ns) {
            return Ok(Vec::new());
        }
        let remove_undeclared = self.remove_undeclared;
        let observed = self.kernel.observe(ns, &self.desired, remove_undeclared)?;
        let mark = &self.kernel.mark;
        let mut drifts = drift::diff(ns, &self.desired, &observed, mark, remove_undeclared);
        if remove_undeclared && *ns == Ns::Host {
            let networks = &self.kernel.own_routes_to;
            drift::add_undeclared_routes(&self.desired, &observed, networks, &mut drifts);
        }
        Ok(drifts)
    }

    /// Compares the declared nftables tables of a namespace; with `undeclared`, also our tables that nobody declared.
    fn compare_tables(&mut self, ns: &Ns, undeclared: bool, found: &mut Differences) {
        let keys = self.desired.in_ns(ns);
        let mut tables: BTreeSet<Table> = keys.filter_map(|(key, _)| key.table()).collect();
        if undeclared {
            tables.extend(self.own_tables(ns));
        }
        tables.retain(|table| !self.kernel.is_for_deleted_link(table, &self.desired));
        for table in tables {
            match self.kernel.read_table(&table) {
                Ok(seen) => {
                    let differences =
                        diff::diff(&table, &self.desired, seen.as_ref(), self.remove_undeclared);
                    // The cache may be out of date, so replace it by what was just read.
                    let cache = &mut self.kernel.nftables;
                    cache.load(&table, seen, &self.desired, &BTreeSet::new());
                    found.nftables.extend(differences);
                }
                Err(error) => found.errors.push(error),
            }
        }
    }

    /// Finds the tables whose names start with our mark.
    fn own_tables(&mut self, ns: &Ns) -> Vec<Table> {
        let mark = self.kernel.mark.clone();
        let namespace = self.kernel.namespaces.get(ns);
        let Ok(Ok(socket)) = namespace.map(|namespace| namespace.netfilter()) else {
            return Vec::new();
        };
        let mut tables = read::tables(socket, ns).unwrap_or_default();
        tables.retain(|table| table.name.starts_with(&mark));
        tables
    }

    /// Repairs differences and logs them. `texts` describe those of nftables. Returns the descriptions of all differences
    /// and errors.
    fn repair(
        &mut self,
        drifts: Vec<Drift>,
        nftables: BTreeMap<Ns, Work>,
        mut texts: Vec<String>,
    ) -> Vec<String> {
        let mut changes = Vec::new();
        for (text, change) in drifts {
            texts.push(text);
            changes.push(change);
        }
        if texts.is_empty() {
            return texts;
        }
        let restricted = self.prepare_forwarding(changes.iter().filter_map(|c| c.new.as_ref()));
        let mode = Mode::Continue;
        let outcome = self
            .kernel
            .apply_with_nftables(changes, nftables, &self.desired, mode);
        for text in &texts {
            tracing::info!("healed: {text}");
        }
        let (restored, mut errors) = self.restore_entries(&outcome);
        texts.extend(restored);
        errors.extend(outcome.errors);
        errors.extend(restricted.err());
        for error in &errors {
            tracing::warn!(%error, "cannot repair a difference in the kernel's network state");
        }
        let failed = errors.len();
        count(&self.counters.failed, failed);
        count(&self.counters.healed, texts.len().saturating_sub(failed));
        texts.extend(errors.iter().map(ToString::to_string));
        texts
    }
}
