//! Follows Docker's containers, and gives their sandboxes names and policies.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use cnm::Description;
use cnm::model::Knowledge;
use engine_types::Result;

use super::messages::{Event, Job, Outcome};
use super::state::{Machine, RETRY, schedule};
use crate::container::{Container, addresses, gateways};
use crate::labels::own_labels;
use crate::names::{Clash, LocalNames};

/// How often a container is asked for before the names of the others go on without it.
const ATTEMPTS: u8 = 4;

impl Machine {
    pub(super) fn handle_event(&mut self, event: Event) {
        match event {
            Event::NetworksChanged => schedule(&mut self.surveys.networks_at, self.now),
            Event::Changed(container) => self.inspect(container),
            Event::Disconnected { container, network } => self.amend(container, |known| {
                let networks = &mut known.network_settings.networks;
                networks.retain(|_, endpoint| endpoint.network_id != network);
            }),
            Event::Health { container, status } => {
                self.amend(container, |known| known.state.health.status = status);
            }
        }
    }

    fn amend(&mut self, id: String, change: impl FnOnce(&mut Container)) {
        if let Some(has_changed) = self.docker.inspecting.get_mut(&id) {
            *has_changed = true;
        }
        if let Some(mut container) = self.docker.containers.remove(&id) {
            change(&mut container);
            self.remember(container);
        }
    }

    fn remember(&mut self, mut container: Container) {
        let networks = &mut container.network_settings.networks;
        networks.retain(|_, endpoint| !endpoint.endpoint_id.is_empty());
        if !networks.is_empty() {
            self.docker
                .containers
                .insert(container.id.clone(), container);
        }
        schedule(&mut self.describe_at, self.now);
    }

    pub(super) fn inspect_all(&mut self, mut ids: BTreeSet<String>) {
        if !self.docker.is_answering {
            return;
        }
        ids.extend(self.docker.containers.keys().cloned());
        ids.extend(self.docker.before_failure.keys().cloned());
        let all = || ids.iter().map(|id| (id.clone(), 0)).collect();
        let unread = self.docker.unread.get_or_insert_with(all);
        ids.extend(unread.keys().cloned());
        self.docker.may_start.extend(ids.iter().cloned());
        ids.into_iter().for_each(|id| self.inspect(id));
    }

    /// Each container has a job of its own, because Docker does not answer for one that hangs.
    pub(super) fn inspect(&mut self, id: String) {
        if let Some(has_changed) = self.docker.inspecting.get_mut(&id) {
            *has_changed = true;
        } else if self.docker.is_answering {
            self.docker.inspecting.insert(id.clone(), false);
            self.run(Job::Inspect(id.clone()), |machine, read| {
                machine.note_inspected(id, read);
            });
        }
    }

    fn note_inspected(&mut self, id: String, read: Result<Outcome>) {
        let has_changed = self.docker.inspecting.remove(&id) == Some(true);
        if let Some(unread) = &mut self.docker.unread
            && let Some(attempts) = unread.get_mut(&id)
        {
            *attempts += 1;
            if read.is_ok() || *attempts == ATTEMPTS {
                unread.remove(&id);
            }
        }
        schedule(&mut self.describe_at, self.now);
        let may_start = !has_changed && self.docker.may_start.remove(&id);
        match read {
            Ok(read) => {
                self.docker.containers.remove(&id);
                let found = read.containers().pop();
                if !has_changed {
                    let before = self.docker.before_failure.remove(&id);
                    if let Some(container) = &found
                        && !self.give_back(container, before)
                        && may_start
                    {
                        self.start_if_kept(container);
                    }
                }
                if let Some(container) = found {
                    self.remember(container);
                }
            }
            Err(_) => self.survey_after_failure(),
        }
        if has_changed {
            self.inspect(id);
        } else if self.docker.awaited_owners.remove(&id) && self.docker.containers.contains_key(&id)
        {
            self.survey_after_failure();
        }
    }

    pub(super) fn local_names<'a>(
        &'a self,
        containers: impl IntoIterator<Item = &'a Container>,
    ) -> LocalNames<'a> {
        let mesh = self.bindings().filter_map(|binding| {
            let network = self.find_network(&binding.network).ok()?;
            Some((binding.id.as_str(), network))
        });
        LocalNames::new(containers, mesh.collect())
    }

    pub fn sandbox_of(&self, container: &Container) -> Option<String> {
        let mut endpoints = container.endpoints();
        endpoints.find_map(|own| self.endpoints.get(&own.endpoint_id)?.record.sandbox())
    }

    /// Lists the clashes of one container, or of all. `on_mesh` has the names on each of the mesh's networks, by its id.
    pub fn clashes(
        &self,
        only: Option<&str>,
        on_mesh: &BTreeMap<String, Vec<(String, IpAddr)>>,
    ) -> Vec<Clash> {
        let names = self.local_names(self.docker.containers.values());
        let all = self.docker.containers.values();
        let chosen = all.filter(|container| only.is_none_or(|id| id == container.id));
        chosen
            .flat_map(|container| names.clashes(container, on_mesh))
            .collect()
    }

    pub(super) fn advance_descriptions(&mut self) {
        let now = self.now;
        if self.describe_at.take_if(|at| *at <= now).is_none() {
            return;
        }
        let names = self.local_names(self.docker.containers.values());
        let mut changed = BTreeMap::new();
        for container in self.docker.containers.values() {
            let Some(id) = self
                .sandbox_of(container)
                .filter(|id| !self.busy.contains(id))
            else {
                continue;
            };
            let Some(sandbox) = self.sandboxes.get(&id) else {
                continue;
            };
            // It may have got no search order at its start.
            if sandbox.known == Knowledge::Refused && !self.can_order_names() {
                continue;
            }
            let has_labels = !matches!(sandbox.known, Knowledge::Nothing | Knowledge::Refused);
            let description = self.describe(container, has_labels, &names);
            if sandbox.described.as_ref() != Some(&description) {
                if !has_labels && let Err(error) = own_labels(container) {
                    tracing::warn!(container = container.name(), %error, "a container is cut off");
                }
                changed.insert(id, description);
            }
        }
        for (id, description) in changed {
            let job = Job::Describe(id.clone(), description.clone().into());
            self.run_alone(vec![id.clone()], job, move |machine, applied| {
                let wait = if applied.is_ok() {
                    Duration::ZERO
                } else {
                    RETRY
                };
                schedule(&mut machine.describe_at, machine.now + wait);
                if let Some(sandbox) = machine.sandboxes.get_mut(&id) {
                    sandbox.described = applied.is_ok().then_some(description);
                }
            });
        }
    }

    /// Until all containers are known, a search order would lack names.
    pub(super) fn can_order_names(&self) -> bool {
        self.docker.has_read_all() && self.mesh.is_member
    }

    fn describe(&self, container: &Container, has_labels: bool, names: &LocalNames) -> Description {
        let mut description = Description {
            name: container.name.clone(),
            labels: None,
            names: BTreeMap::new(),
            known: Knowledge::Refused,
            search_order: self
                .can_order_names()
                .then(|| names.search_order(container)),
            is_unready: container.is_unready(),
        };
        if !has_labels {
            let Ok(labels) = own_labels(container) else {
                return description;
            };
            description.labels = Some(labels);
        }
        let mut subnets = Vec::new();
        let mut own_gateways = Vec::new();
        for endpoint in container.endpoints() {
            if let Some(binding) = self.networks.bindings.get(&endpoint.network_id) {
                let network = binding.network.clone();
                description.names.insert(network, container.names(endpoint));
            } else {
                subnets.extend(addresses(endpoint).map(|own| own.trunc()));
                own_gateways.extend(gateways(endpoint));
            }
        }
        let ports = container.network_settings.ports.iter();
        let published =
            ports.filter(|(_, bound)| bound.as_ref().is_some_and(|all| !all.is_empty()));
        description.known = Knowledge::All {
            subnets,
            gateways: own_gateways,
            way_out: container.way_out.clone(),
            published: published.map(|(port, _)| port.clone()).collect(),
        };
        description
    }
}
