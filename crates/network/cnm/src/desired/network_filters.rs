//! Updates the rows of a network's policy filters from what has changed.
//!
//! ```text
//!   containers, remote endpoints, services ──► members ──► a row for each address
//!       │                                         └──────► groups ──┐
//!       └──► a filter for each local endpoint ──► rules that it uses ┴─► a row for each set of rules
//! ```
//!
//! The owners of these rows begin with `guard/`. Drift reports show them, so the prefix stays.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use netstate::Row;
use policy::id;

use super::Rows;
use super::filter_members::Members;
use super::policy_filter::{FilteredNetwork, Known, RuleSet, addresses};
use crate::model::{Endpoint, Filtering, Sandbox};
use crate::state::{FilterChanges, State};

#[derive(Default)]
pub(crate) struct NetworkFilters {
    /// Changed rows that the kernel does not have yet. An owner that is gone has none.
    pub pending: Rows,
    /// `None` while the filters are being removed.
    on: Option<Arc<FilteredNetwork>>,
    out_of_date: FilterChanges,
    members: Members,
    /// The endpoints that have a filter, by container.
    filtered: BTreeMap<String, BTreeSet<String>>,
    /// Rules by id, with the endpoints that use them.
    rules: BTreeMap<u64, (RuleSet, BTreeSet<String>)>,
    /// All rows but those of members.
    rows: Rows,
}

impl NetworkFilters {
    /// Returns the endpoints and services by the ids that filters report.
    pub fn known(&self) -> &BTreeMap<u64, Known> {
        &self.members.known
    }

    pub fn take_departed(&mut self) -> BTreeMap<u64, Known> {
        std::mem::take(&mut self.members.departed)
    }

    /// Whether the network has no rows, once the kernel has the pending changes.
    pub fn is_empty(&self) -> bool {
        self.rows.is_empty() && self.members.known.is_empty()
    }

    /// Whether the last update has reached its limit.
    pub fn is_behind(&self) -> bool {
        !self.out_of_date.endpoints.is_empty() || !self.out_of_date.services.is_empty()
    }

    /// Notes what the filters should do, and what has changed. Without `changes`, anything may have.
    pub fn mark(
        &mut self,
        state: &State,
        network: &str,
        filtering: Option<Filtering>,
        changes: Option<FilterChanges>,
    ) {
        let next = filtering.and_then(|filtering| FilteredNetwork::new(state, network, filtering));
        match (&self.on, &next, changes) {
            (None, None, _) => {}
            (Some(former), Some(next), Some(changes))
                if former.network == next.network && former.vtep == next.vtep =>
            {
                self.out_of_date.extend(changes);
                if former.filtering == next.filtering {
                    return;
                }
                self.members.mark_all(&mut self.out_of_date);
            }
            _ => {
                self.members.mark_all(&mut self.out_of_date);
                if next.is_some() {
                    self.out_of_date.extend(state.all_members(network));
                }
            }
        }
        self.on = next.map(Arc::new);
    }

    /// Computes the marked rows again, for at most `limit` remote endpoints and as many services.
    ///
    /// A removed endpoint keeps its filter and its rules until its container is `settled`.
    pub fn update(&mut self, state: &State, network: &str, settled: Option<&str>, limit: usize) {
        let on = self.on.clone();
        let on = on.as_deref();
        let with_members = on.filter(|on| !on.network.is_transit());
        let present = |container: &str| {
            let sandbox = state.sandboxes.get(container);
            let sandbox = sandbox.filter(|sandbox| !sandbox.is_ingress())?;
            Some((on?, sandbox, sandbox.endpoint_on(network)?))
        };
        let marked = &mut self.out_of_date;
        marked.containers.extend(settled.map(str::to_owned));
        // The first filters wait for the members, or their flows would have no names.
        let mut containers = BTreeSet::new();
        if !self.filtered.is_empty() || marked.endpoints.len().max(marked.services.len()) <= limit {
            containers = std::mem::take(&mut marked.containers);
        }
        for container in &containers {
            self.members
                .set_local(state, container, present(container), marked);
        }
        for endpoint in std::iter::from_fn(|| marked.endpoints.pop_first()).take(limit) {
            self.members.set_remote(state, with_members, endpoint);
        }
        for address in std::iter::from_fn(|| marked.services.pop_first()).take(limit) {
            self.members.set_service(state, with_members, address);
        }
        self.members
            .add_changed_rows(state, network, &mut self.pending);
        self.update_grants();
        for container in &containers {
            self.remove_filters(
                state,
                network,
                container,
                settled == Some(container.as_str()),
            );
            if let Some((on, sandbox, endpoint)) = present(container) {
                self.set_filter(state, on, sandbox, endpoint);
            }
        }
        if !containers.is_empty() {
            self.remove_unused_rules();
            self.update_subnets(network);
        }
    }

    fn set_rows(&mut self, owner: String, rows: Vec<Row>) {
        let former = self.rows.remove(&owner).unwrap_or_default();
        if former != rows {
            self.pending.insert(owner.clone(), rows.clone());
        }
        if !rows.is_empty() {
            self.rows.insert(owner, rows);
        }
    }

    /// Applies all rules to the groups that have come or gone.
    fn update_grants(&mut self) {
        let changed = std::mem::take(&mut self.members.changed_groups);
        if changed.is_empty() {
            return;
        }
        let present = |group: &u64| Some((*group, self.members.group(*group)?));
        let present: BTreeMap<_, _> = changed.iter().filter_map(present).collect();
        let mut rows = Vec::new();
        for (rules, _) in self.rules.values_mut() {
            if rules.update_groups(&changed, &present) {
                rows.push((rules.owner(), rules.rows()));
            }
        }
        for (owner, rows) in rows {
            self.set_rows(owner, rows);
        }
    }

    /// Removes the filters that a container no longer needs.
    fn remove_filters(&mut self, state: &State, network: &str, container: &str, is_settled: bool) {
        let sandbox = state.sandboxes.get(container);
        let present = sandbox.and_then(|sandbox| sandbox.endpoint_on(network));
        for endpoint in self.filtered.remove(container).unwrap_or_default() {
            let stays = if present.is_some_and(|present| present.id == endpoint) {
                self.on.is_some()
            } else {
                !is_settled
            };
            if stays {
                let kept = self.filtered.entry(container.to_owned()).or_default();
                kept.insert(endpoint);
            } else {
                self.release_rules(&endpoint);
                self.set_rows(filter_owner(container, &endpoint), Vec::new());
            }
        }
    }

    fn set_filter(
        &mut self,
        state: &State,
        on: &FilteredNetwork,
        sandbox: &Sandbox,
        endpoint: &Endpoint,
    ) {
        let (rows, used) = on.filter(state, sandbox, endpoint);
        self.release_rules(&endpoint.id);
        for mut rules in used {
            let mut users;
            if let Some((former, former_users)) = self.rules.remove(&rules.id) {
                rules.groups = former.groups;
                users = former_users;
            } else {
                rules.groups = rules.rules.by_group(&self.members.groups());
                users = BTreeSet::new();
            }
            users.insert(endpoint.id.clone());
            self.set_rows(rules.owner(), rules.rows());
            self.rules.insert(rules.id, (rules, users));
        }
        let container = &sandbox.spec.container_id;
        self.set_rows(filter_owner(container, &endpoint.id), rows);
        let filtered = self.filtered.entry(container.clone()).or_default();
        filtered.insert(endpoint.id.clone());
    }

    fn release_rules(&mut self, endpoint: &str) {
        for (_, users) in self.rules.values_mut() {
            users.remove(endpoint);
        }
    }

    fn remove_unused_rules(&mut self) {
        let unused = self.rules.extract_if(.., |_, (_, users)| users.is_empty());
        for (_, (rules, _)) in Vec::from_iter(unused) {
            self.set_rows(rules.owner(), Vec::new());
        }
    }

    /// Filters need the subnets on their link.
    fn update_subnets(&mut self, network: &str) {
        let owner = format!("guard/network/{network}");
        if self.filtered.is_empty() {
            self.set_rows(owner, Vec::new());
        } else if let Some(on) = &self.on {
            let subnets = on.network.pools.iter().map(|pool| pool.subnet);
            let row = addresses(id(&[network]), subnets);
            self.set_rows(owner, vec![row.into()]);
        }
    }
}

fn filter_owner(container: &str, endpoint: &str) -> String {
    format!("guard/endpoint/{container}/{endpoint}")
}
