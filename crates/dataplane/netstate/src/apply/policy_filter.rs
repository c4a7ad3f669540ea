//! Attaches policy filters to links, and fills their maps.
//!
//! For a UDP flow that is older than the policy and has no conntrack entry, which side is the client is a guess.

use std::collections::BTreeMap;
use std::io;
use std::os::fd::AsFd as _;

use super::batch::Batch;
use crate::bpf::policy_filter::{Entries, PolicyFilters, endpoint_entry, entries, link_key};
use crate::bpf::{Direction, LinkProgram, NetnsCookie, Slot};
use crate::desired::{Change, Desired};
use crate::error::Error;
use crate::kernel::Kernel;
use crate::netns::within;
use crate::report::SeenFlows;
use crate::row::key::{Item, Key};
use crate::row::{FilteredEndpoint, Link, LinkKind, Ns, PolicyFilter, Row};
use crate::sock_diag::OpenConnections;

/// The outer end of a veth pair: its namespace and name.
type LinkName = (Ns, String);

fn failed(error: io::Error) -> Error {
    Error::new("eBPF programs and maps of policy filters", error)
}

fn filter_of(row: Option<&Row>) -> Option<&PolicyFilter> {
    match row? {
        Row::PolicyFilter(filter) => Some(filter),
        _ => None,
    }
}

impl Batch<'_> {
    /// Adds and replaces policy filters, or removes them.
    pub(super) fn change_filters(&mut self, changes: &[Change]) -> Result<(), Error> {
        let is_filter = |change: &&Change| matches!(change.key.item, Item::PolicyFilter(_));
        let mut changes: Vec<&Change> = changes.iter().filter(is_filter).collect();
        let is_removal = changes.iter().any(|change| change.new.is_none());
        // Senders stamp their packets before receivers ask for that. Endpoints go before their rules.
        changes.sort_by_key(|change| {
            match (
                filter_of(change.new.as_ref()),
                filter_of(change.old.as_ref()),
            ) {
                (Some(PolicyFilter::Endpoint(endpoint)), _) => {
                    1 + u8::from(endpoint.incoming.is_some())
                }
                (Some(_), _) | (None, Some(PolicyFilter::Endpoint(_))) => 0,
                (None, _) => 1,
            }
        });
        for change in changes {
            let old = filter_of(change.old.as_ref());
            let new = filter_of(change.new.as_ref());
            // A change that fails halfway is undone, too.
            self.outcome.done.push(change.clone());
            if let Err(error) = self.kernel.change_filter(old, new, self.desired) {
                self.note(error)?;
            }
        }
        if is_removal && self.desired.policy_filters().next().is_none() {
            self.kernel.policy_filters = None;
        }
        Ok(())
    }

    /// Attaches the declared filters of links that have just been created, and are still down.
    pub(super) fn filter_new_links(&mut self, links: &[&Link]) -> Result<(), Error> {
        let desired = self.desired;
        for link in links {
            if let Some(PolicyFilter::Endpoint(endpoint)) =
                filter_of(desired.get(&Key::policy_filter(&link.ns, &link.name)))
            {
                // The link must stay down without its filter, whatever the mode of the batch.
                self.kernel.attach_filter(endpoint, desired)?;
                self.kernel
                    .adopt(endpoint, &OpenConnections::new(), desired)?;
            }
        }
        Ok(())
    }
}

impl Kernel {
    fn change_filter(
        &mut self,
        old: Option<&PolicyFilter>,
        new: Option<&PolicyFilter>,
        desired: &Desired,
    ) -> Result<(), Error> {
        match (old, new) {
            (_, Some(PolicyFilter::Endpoint(endpoint))) => {
                self.filter_running_link(endpoint, desired)?;
                self.place_again(&endpoint.ns, &endpoint.link, desired)
            }
            (Some(PolicyFilter::Endpoint(endpoint)), None) => {
                self.detach_filter(&(endpoint.ns.clone(), endpoint.link.clone()))?;
                self.place_again(&endpoint.ns, &endpoint.link, desired)
            }
            // Maps that do not exist hold nothing to remove. Without eBPF, opening them would fail.
            (_, None)
                if self.policy_filters.is_none() && self.former_program(desired).is_none() =>
            {
                Ok(())
            }
            _ => {
                let [old, new] = [old, new].map(|filter| filter.map_or_default(entries));
                self.policy_filters(desired)?
                    .change(&old, &new)
                    .map_err(failed)
            }
        }
    }

    /// Opens the maps if necessary: those of a previous run, if a declared link has one of its programs.
    fn policy_filters(&mut self, desired: &Desired) -> Result<&mut PolicyFilters, Error> {
        let filters = match self.policy_filters.take() {
            Some(filters) => filters,
            None => {
                let former = self.former_program(desired);
                let what = "policies and flows need eBPF, which fails here (see pontoon doctor)";
                PolicyFilters::start(former.as_ref()).map_err(|e| Error::new(what, failed(e)))?
            }
        };
        Ok(self.policy_filters.insert(filters))
    }

    fn former_program(&mut self, desired: &Desired) -> Option<LinkProgram> {
        desired.policy_filters().find_map(|filter| match &*filter {
            PolicyFilter::Endpoint(endpoint) => {
                let index = self.index_of(&endpoint.ns, &endpoint.link).ok()??;
                self.filter_programs(&endpoint.ns, index).ok()?.pop()
            }
            _ => None,
        })
    }

    /// `None` if the link or its namespace does not exist.
    fn index_of(&mut self, ns: &Ns, link: &str) -> Result<Option<u32>, Error> {
        if matches!(ns, Ns::Named(name) if !self.namespaces.exists(name)) {
            return Ok(None);
        }
        Ok(self.link(ns, link)?.map(|link| link.index))
    }

    fn filter_programs(&mut self, ns: &Ns, index: u32) -> Result<Vec<LinkProgram>, Error> {
        let find = |direction| LinkProgram::on(index, direction, Slot::First).transpose();
        let both = || {
            [Direction::Ingress, Direction::Egress]
                .into_iter()
                .filter_map(find)
                .collect::<io::Result<_>>()
        };
        within(self.namespaces.get(ns)?.fd(), both)
            .flatten()
            .map_err(failed)
    }

    /// Attaches or updates the filter of a link that may have connections.
    fn filter_running_link(
        &mut self,
        endpoint: &FilteredEndpoint,
        desired: &Desired,
    ) -> Result<(), Error> {
        let Some(index) = self.index_of(&endpoint.ns, &endpoint.link)? else {
            return Ok(());
        };
        let connections = &self.policy_filters(desired)?.connections;
        if connections.is_adopted(endpoint.id).map_err(failed)?
            && self.filter_programs(&endpoint.ns, index)?.len() == 2
        {
            return self.attach_filter(endpoint, desired);
        }
        // The programs are loaded first, so that few connections begin between the two readings.
        let netns = self.netns_cookie(&endpoint.ns).map_err(failed)?;
        self.policy_filters(desired)?
            .programs(netns)
            .map_err(failed)?;
        let before = self.open_connections(endpoint).unwrap_or_default();
        self.adopt(endpoint, &before, desired)?;
        self.attach_filter(endpoint, desired)?;
        match self.open_connections(endpoint) {
            Ok(after) => self.adopt(endpoint, &after, desired)?,
            Err(error) => {
                tracing::warn!(%error, "a policy would drop a container's older connections: has the kernel the module tcp_diag?")
            }
        }
        Ok(())
    }

    fn adopt(
        &mut self,
        endpoint: &FilteredEndpoint,
        open: &OpenConnections,
        desired: &Desired,
    ) -> Result<(), Error> {
        let connections = &self.policy_filters(desired)?.connections;
        let left_out = connections.adopt(endpoint.id, open).map_err(failed)?;
        if left_out > 0 {
            tracing::warn!(
                link = endpoint.link,
                left_out,
                "the policy filter has no space for all connections of a container"
            );
        }
        Ok(())
    }

    /// Removes connections that have ended from the filters' table, if that is due.
    pub fn sweep_connections(&mut self, desired: &Desired) -> Result<(), Error> {
        let Some(filters) = &mut self.policy_filters else {
            return Ok(());
        };
        let now = crate::bpf::now();
        let Some(crowded) = filters.connections.sweep(now).map_err(failed)? else {
            return Ok(());
        };
        for filter in desired.policy_filters() {
            if let PolicyFilter::Endpoint(endpoint) = &*filter
                && endpoint.id == crowded
            {
                let open = self.open_connections(endpoint)?;
                let connections = &self.policy_filters(desired)?.connections;
                connections.retain(crowded, &open, now).map_err(failed)?;
            }
        }
        Ok(())
    }

    /// Does nothing while the link does not exist.
    fn attach_filter(
        &mut self,
        endpoint: &FilteredEndpoint,
        desired: &Desired,
    ) -> Result<(), Error> {
        let Some(index) = self.index_of(&endpoint.ns, &endpoint.link)? else {
            return Ok(());
        };
        let netns = self.netns_cookie(&endpoint.ns).map_err(failed)?;
        let former = self
            .filtered
            .insert((endpoint.ns.clone(), endpoint.link.clone()), (netns, index));
        let fd = self
            .namespaces
            .get(&endpoint.ns)?
            .fd()
            .try_clone_to_owned()
            .map_err(failed)?;
        let filters = self.policy_filters(desired)?;
        let mut attach = || {
            filters.change(&keys(former), &endpoint_entry(endpoint, netns, index))?;
            let programs = filters.programs(netns)?;
            within(fd.as_fd(), || {
                programs.iter().try_for_each(|p| p.attach(index))
            })
            .flatten()
        };
        attach().map_err(|error| {
            Error::new(
                format!("cannot attach a policy filter to {}", endpoint.link),
                error,
            )
        })
    }

    /// Returns whether the link had a filter.
    fn detach_filter(&mut self, name @ (ns, link): &LinkName) -> Result<bool, Error> {
        let mut programs = Vec::new();
        if let Some(index) = self.index_of(ns, link)? {
            programs = self.filter_programs(ns, index)?;
            let detach = || {
                programs
                    .iter()
                    .try_for_each(|program| program.detach(index))
            };
            within(self.namespaces.get(ns)?.fd(), detach)
                .flatten()
                .map_err(failed)?;
        }
        if let (Some(link @ (netns, _)), Some(filters)) =
            (self.filtered.remove(name), &mut self.policy_filters)
        {
            filters
                .change(&keys(Some(link)), &Entries::new())
                .map_err(failed)?;
            if !self.filtered.values().any(|(other, _)| *other == netns) {
                filters.close_programs(netns);
            }
        }
        Ok(!programs.is_empty())
    }

    /// The entries that a row should have now.
    fn filter_entries(&self, filter: &PolicyFilter) -> Entries {
        let PolicyFilter::Endpoint(endpoint) = filter else {
            return entries(filter);
        };
        let link = self
            .filtered
            .get(&(endpoint.ns.clone(), endpoint.link.clone()));
        link.map_or_default(|(netns, index)| endpoint_entry(endpoint, *netns, *index))
    }

    /// Finds filters whose programs or entries somebody has removed.
    pub fn compare_filters(&mut self, desired: &Desired) -> Vec<Row> {
        let incomplete = desired.policy_filters().filter(|filter| {
            if let PolicyFilter::Endpoint(FilteredEndpoint { ns, link, .. }) = &**filter
                && let Ok(Some(index)) = self.index_of(ns, link)
                && !self
                    .filter_programs(ns, index)
                    .is_ok_and(|programs| programs.len() == 2)
            {
                return true;
            }
            self.policy_filters
                .as_ref()
                .is_some_and(|filters| !filters.has(&self.filter_entries(filter)))
        });
        incomplete
            .map(|filter| filter.into_owned().into())
            .collect()
    }

    /// See [`NetState::take_flows`](crate::NetState::take_flows).
    pub fn take_flows(&mut self) -> Result<SeenFlows, Error> {
        let taken = self
            .policy_filters
            .as_mut()
            .map(PolicyFilters::take_flows)
            .transpose();
        Ok(taken.map_err(failed)?.unwrap_or_default())
    }

    /// Removes the filters and entries that a previous run left and nobody has declared. Returns
    /// how many there were.
    pub fn remove_undeclared_filters(&mut self, desired: &Desired) -> Result<usize, Error> {
        let mut removed = 0;
        for ns in desired.namespaces() {
            for (_, row) in desired.in_ns(&ns) {
                if let Row::Link(Link {
                    name,
                    kind: LinkKind::Veth { .. } | LinkKind::VethUnmanagedPeer { .. },
                    ..
                }) = row
                    && desired.get(&Key::policy_filter(&ns, name)).is_none()
                {
                    removed += usize::from(self.detach_filter(&(ns.clone(), name.clone()))?);
                }
            }
        }
        let wanted = desired
            .policy_filters()
            .flat_map(|filter| self.filter_entries(&filter))
            .collect();
        let entries = self
            .policy_filters
            .as_ref()
            .map(|filters| filters.retain(&wanted))
            .transpose();
        Ok(removed + entries.map_err(failed)?.unwrap_or_default())
    }
}

/// The entry of a link, without its value.
fn keys(link: Option<(NetnsCookie, u32)>) -> Entries {
    BTreeMap::from_iter(link.map(|(netns, index)| (link_key(netns, index), Vec::new())))
}
