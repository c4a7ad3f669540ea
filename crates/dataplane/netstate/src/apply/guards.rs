//! Attaches guards to links, and fills their maps.

use std::collections::BTreeMap;
use std::io;
use std::os::fd::AsFd as _;

use super::batch::Batch;
use crate::bpf::guard::{Entries, Guards, endpoint_entry, entries, link_key};
use crate::bpf::{Direction, LinkProgram, NetnsCookie, Slot};
use crate::desired::{Change, Desired};
use crate::error::Error;
use crate::kernel::Kernel;
use crate::netns::within;
use crate::report::SeenFlows;
use crate::row::key::{Item, Key};
use crate::row::{Guard, GuardKey, GuardedEndpoint, Link, LinkKind, Ns, Row};

/// The outer end of a veth pair: its namespace and name.
type LinkName = (Ns, String);

fn failed(error: io::Error) -> Error {
    Error::new("eBPF programs and maps of guards", error)
}

fn guard_of(row: Option<&Row>) -> Option<&Guard> {
    match row? {
        Row::Guard(guard) => Some(guard),
        _ => None,
    }
}

fn declared(desired: &Desired) -> impl Iterator<Item = (&Row, &Guard)> {
    let first = Key {
        ns: Ns::Host,
        item: Item::Guard(GuardKey::Rules(0)),
    };
    desired
        .from(&first)
        .map_while(|(_, row)| Some((row, guard_of(Some(row))?)))
}

impl Batch<'_> {
    /// Adds and replaces, or removes.
    pub(super) fn change_guards(&mut self, changes: &[Change]) -> Result<(), Error> {
        let is_guard = |change: &&Change| matches!(change.key.item, Item::Guard(_));
        let mut changes: Vec<&Change> = changes.iter().filter(is_guard).collect();
        let is_removal = changes.iter().any(|change| change.new.is_none());
        // Senders stamp their packets before receivers ask for that. Endpoints go before their rules.
        changes.sort_by_key(|change| {
            match (guard_of(change.new.as_ref()), guard_of(change.old.as_ref())) {
                (Some(Guard::Endpoint(endpoint)), _) => 1 + u8::from(endpoint.incoming.is_some()),
                (Some(_), _) | (None, Some(Guard::Endpoint(_))) => 0,
                (None, _) => 1,
            }
        });
        for change in changes {
            let (old, new) = (guard_of(change.old.as_ref()), guard_of(change.new.as_ref()));
            // One that fails halfway is undone, too.
            self.outcome.done.push(change.clone());
            if let Err(error) = self.kernel.change_guard(old, new, self.desired) {
                self.note(error)?;
            }
        }
        if is_removal && declared(self.desired).next().is_none() {
            self.kernel.guards = None;
        }
        Ok(())
    }

    /// Attaches the declared guards of links that have just been created, and are still down.
    pub(super) fn guard_new_links(&mut self, links: &[&Link]) -> Result<(), Error> {
        let desired = self.desired;
        for link in links {
            if let Some(Guard::Endpoint(endpoint)) =
                guard_of(desired.get(&Key::guard(&link.ns, &link.name)))
            {
                // The link must stay down without it, whatever the mode of the batch.
                self.kernel.attach_guard(endpoint, desired)?;
            }
        }
        Ok(())
    }
}

impl Kernel {
    fn change_guard(
        &mut self,
        old: Option<&Guard>,
        new: Option<&Guard>,
        desired: &Desired,
    ) -> Result<(), Error> {
        match (old, new) {
            (_, Some(Guard::Endpoint(endpoint))) => {
                self.attach_guard(endpoint, desired)?;
                self.place_again(&endpoint.ns, &endpoint.link, desired)
            }
            (Some(Guard::Endpoint(endpoint)), None) => {
                self.detach_guard(&(endpoint.ns.clone(), endpoint.link.clone()))?;
                self.place_again(&endpoint.ns, &endpoint.link, desired)
            }
            _ => {
                let [old, new] = [old, new].map(|guard| guard.map(entries).unwrap_or_default());
                self.guards(desired)?.change(&old, &new).map_err(failed)
            }
        }
    }

    /// Opens the maps if necessary: those of a previous run, if a declared link has one of its programs.
    fn guards(&mut self, desired: &Desired) -> Result<&mut Guards, Error> {
        let guards = match self.guards.take() {
            Some(guards) => guards,
            None => {
                let former = declared(desired).find_map(|(_, guard)| match guard {
                    Guard::Endpoint(endpoint) => {
                        let index = self.index_of(&endpoint.ns, &endpoint.link).ok()??;
                        self.guard_programs(&endpoint.ns, index).ok()?.pop()
                    }
                    _ => None,
                });
                Guards::start(former.as_ref()).map_err(failed)?
            }
        };
        Ok(self.guards.insert(guards))
    }

    /// `None` if the link or its namespace does not exist.
    fn index_of(&mut self, ns: &Ns, link: &str) -> Result<Option<u32>, Error> {
        if matches!(ns, Ns::Named(name) if !self.namespaces.exists(name)) {
            return Ok(None);
        }
        Ok(self.link(ns, link)?.map(|link| link.index))
    }

    fn guard_programs(&mut self, ns: &Ns, index: u32) -> Result<Vec<LinkProgram>, Error> {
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

    /// Does nothing while the link does not exist.
    fn attach_guard(&mut self, endpoint: &GuardedEndpoint, desired: &Desired) -> Result<(), Error> {
        let Some(index) = self.index_of(&endpoint.ns, &endpoint.link)? else {
            return Ok(());
        };
        let netns = self.netns_cookie(&endpoint.ns).map_err(failed)?;
        let former = self
            .guarded
            .insert((endpoint.ns.clone(), endpoint.link.clone()), (netns, index));
        let fd = self
            .namespaces
            .get(&endpoint.ns)?
            .fd()
            .try_clone_to_owned()
            .map_err(failed)?;
        let guards = self.guards(desired)?;
        let mut attach = || {
            guards.change(&keys(former), &endpoint_entry(endpoint, netns, index))?;
            let programs = guards.programs(netns)?;
            within(fd.as_fd(), || {
                programs.iter().try_for_each(|p| p.attach(index))
            })
            .flatten()
        };
        attach().map_err(|error| {
            Error::new(format!("cannot attach a guard to {}", endpoint.link), error)
        })
    }

    /// Returns whether the link had a guard.
    fn detach_guard(&mut self, name @ (ns, link): &LinkName) -> Result<bool, Error> {
        let mut programs = Vec::new();
        if let Some(index) = self.index_of(ns, link)? {
            programs = self.guard_programs(ns, index)?;
            let detach = || {
                programs
                    .iter()
                    .try_for_each(|program| program.detach(index))
            };
            within(self.namespaces.get(ns)?.fd(), detach)
                .flatten()
                .map_err(failed)?;
        }
        if let (Some(link @ (netns, _)), Some(guards)) =
            (self.guarded.remove(name), &mut self.guards)
        {
            guards
                .change(&keys(Some(link)), &Entries::new())
                .map_err(failed)?;
            if !self.guarded.values().any(|(other, _)| *other == netns) {
                guards.close_programs(netns);
            }
        }
        Ok(!programs.is_empty())
    }

    /// The entries that a row should have now.
    fn guard_entries(&self, guard: &Guard) -> Entries {
        let Guard::Endpoint(endpoint) = guard else {
            return entries(guard);
        };
        let link = self
            .guarded
            .get(&(endpoint.ns.clone(), endpoint.link.clone()));
        link.map(|(netns, index)| endpoint_entry(endpoint, *netns, *index))
            .unwrap_or_default()
    }

    /// Finds guards whose programs or entries somebody has removed.
    pub fn compare_guards(&mut self, desired: &Desired) -> Vec<Row> {
        let incomplete = declared(desired).filter(|(_, guard)| {
            if let Guard::Endpoint(GuardedEndpoint { ns, link, .. }) = guard
                && let Ok(Some(index)) = self.index_of(ns, link)
                && !self
                    .guard_programs(ns, index)
                    .is_ok_and(|programs| programs.len() == 2)
            {
                return true;
            }
            self.guards
                .as_ref()
                .is_some_and(|guards| !guards.has(&self.guard_entries(guard)))
        });
        incomplete.map(|(row, _)| row.clone()).collect()
    }

    /// See [`NetState::take_flows`](crate::NetState::take_flows).
    pub fn take_flows(&mut self) -> Result<SeenFlows, Error> {
        let taken = self.guards.as_mut().map(Guards::take_flows).transpose();
        Ok(taken.map_err(failed)?.unwrap_or_default())
    }

    /// Removes the guards and entries that a previous run left and nobody has declared. Returns how many there were.
    pub fn remove_undeclared_guards(&mut self, desired: &Desired) -> Result<usize, Error> {
        let mut removed = 0;
        for ns in desired.namespaces() {
            for (_, row) in desired.in_ns(&ns) {
                if let Row::Link(Link {
                    name,
                    kind: LinkKind::Veth { .. },
                    ..
                }) = row
                    && desired.get(&Key::guard(&ns, name)).is_none()
                {
                    removed += usize::from(self.detach_guard(&(ns.clone(), name.clone()))?);
                }
            }
        }
        let wanted = declared(desired)
            .flat_map(|(_, guard)| self.guard_entries(guard))
            .collect();
        let entries = self
            .guards
            .as_ref()
            .map(|guards| guards.retain(&wanted))
            .transpose();
        Ok(removed + entries.map_err(failed)?.unwrap_or_default())
    }
}

/// The entry of a link, without its value.
fn keys(link: Option<(NetnsCookie, u32)>) -> Entries {
    BTreeMap::from_iter(link.map(|(netns, index)| (link_key(netns, index), Vec::new())))
}
