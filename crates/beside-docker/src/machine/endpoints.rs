//! Connects Docker's containers to the mesh's networks. Each call can be repeated, as Docker does after a broken connection.

use std::path::PathBuf;
use std::time::Instant;

use cnm::model::{Knowledge, Role, SandboxSpec, endpoint_mac};
use encodings::fnv;
use engine_types::network::{EndpointIPAMConfig, EndpointSettings};
use engine_types::{Error, Result};
use netstate::Mac;
use plugin_client::wire::network::{CreateEndpoint, CreatedEndpoint, Join};
use plugin_server::requests::check_id;
use serde_json::{Value, json};

use super::messages::{Connect, Job, Outcome, Ticket};
use super::state::{Goal, Joining, Machine, NEXT_STEP, Sandbox, Slot, Step, schedule};
use crate::container::Container;
use crate::labels::{limits_outgoing, own_labels};
use crate::records::{Endpoint, IFNAME, NAME, sandbox_of};

/// A plugin can give Docker only a prefix, to which Docker appends the first free number.
fn check_interface_name(name: &str) -> Result<()> {
    let prefix = name.trim_end_matches(|c: char| c.is_ascii_digit());
    if name != format!("{prefix}0") || ["", "eth"].contains(&prefix) {
        return Err(Error::invalid(format!(
            "cannot call the interface {name}: Docker numbers a plugin's interfaces, so choose a name like db0, but not eth0"
        )));
    }
    Ok(())
}

impl Slot {
    /// The namespace that it is in, or joins.
    fn netns(&self) -> Option<&PathBuf> {
        match &self.goal {
            Goal::Join(joining) => Some(&joining.netns),
            _ => self.record.netns.as_ref(),
        }
    }
}

impl Machine {
    pub(super) fn create_endpoint(&mut self, call: Ticket, request: CreateEndpoint) -> Result<()> {
        let id = check_id(&request.endpoint)?;
        let needs_mac = request.interface.mac.is_empty();
        let answer = |record: &Endpoint| {
            let mut created = CreatedEndpoint::default();
            if needs_mac {
                created.interface.mac = record.settings.mac_address.to_string();
            }
            json!(created)
        };
        if let Some(slot) = self.endpoints.get(&id) {
            self.answer(call, Ok(answer(&slot.record)));
            return Ok(());
        }
        let record = self.new_endpoint(id.clone(), request)?;
        let created = answer(&record);
        let job = Job::SaveEndpoint(record.clone().into());
        let goal = Goal::Created(self.now);
        self.endpoints.insert(id.clone(), Slot { record, goal });
        self.run_alone(vec![id.clone()], job, move |machine, saved| {
            let saved = saved.map_err(|error| machine.blame_self(error));
            if saved.is_err() {
                machine.delete_endpoint(None, &id);
            }
            machine.answer(call, saved.map(|_| created));
        });
        Ok(())
    }

    fn new_endpoint(&self, id: String, request: CreateEndpoint) -> Result<Endpoint> {
        let binding = self.networks.bindings.get(&request.network).ok_or_else(|| {
            Error::not_found(format!(
                "network {:.12} of the driver {NAME} leads to no network of the mesh: remove it with docker network rm",
                request.network
            ))
        })?;
        let assigned = plugin_client::parse_assigned(CreatedEndpoint {
            interface: request.interface,
        })
        .map_err(Error::invalid)?;
        let name = request.options.get(IFNAME).and_then(|name| name.as_str());
        name.map_or(Ok(()), check_interface_name)?;
        let addresses = assigned.ipv4.into_iter().chain(assigned.ipv6);
        let mut record = Endpoint {
            id,
            binding: binding.clone(),
            addresses: addresses.map(|address| address.addr()).collect(),
            settings: EndpointSettings {
                ipam_config: Some(EndpointIPAMConfig {
                    ipv4_address: assigned.ipv4.map(|ip| ip.addr()).into(),
                    ipv6_address: assigned.ipv6.map(|ip| ip.addr()).into(),
                    link_local_ips: None,
                }),
                driver_opts: name.map(|name| [(IFNAME.into(), name.into())].into()),
                ..EndpointSettings::default()
            },
            netns: None,
        };
        let mac = assigned.mac.unwrap_or_else(|| self.new_mac(&record));
        record.settings.mac_address = mac.into();
        let has_it = |slot: &Slot| {
            let other = &slot.record;
            !self.may_be_gone(slot)
                && other.binding.network == binding.network
                && other.settings.mac_address == record.settings.mac_address
                && other.addresses != record.addresses
        };
        if self.endpoints.values().any(has_it) {
            return Err(Error::conflict(format!(
                "another container on this network has the MAC address {mac}: leave it out, or choose another"
            )));
        }
        Ok(record)
    }

    /// Watchtower and Portainer copy a container's MAC address to its successor, but its IP address only if a user has
    /// chosen that. So the MAC address may follow only from a chosen one.
    fn new_mac(&self, endpoint: &Endpoint) -> Mac {
        let is_taken = |mac: Mac| {
            self.endpoints()
                .any(|other| other.settings.mac_address.get() == Some(mac))
        };
        let derived = endpoint_mac(endpoint.addresses.first().copied(), &endpoint.id);
        if self
            .reservations
            .iter()
            .all(|held| held.is_chosen || !held.is_for(endpoint))
            && !is_taken(derived)
        {
            return derived;
        }
        let [a, b, c, d, e, ..] = fnv::hash64(endpoint.id.bytes()).to_le_bytes();
        Mac([0x06, a, b, c, d, e])
    }

    pub(super) fn join(&mut self, call: Ticket, request: &Join) -> Result<()> {
        let netns = PathBuf::from(&request.sandbox);
        let unknown = || Error::not_found(format!("{NAME} does not know the endpoint"));
        let slot = self
            .endpoints
            .get_mut(&request.endpoint)
            .ok_or_else(unknown)?;
        let is_repeated = slot.netns() == Some(&netns);
        match &mut slot.goal {
            Goal::Delete(_) => return Err(unknown()),
            Goal::Join(joining) if is_repeated => {
                joining.calls.push(call);
                return Ok(());
            }
            Goal::Join(_) => return Err(Error::conflict("the endpoint joins another container")),
            Goal::Joined(Some(answer)) if is_repeated => {
                let answer = answer.clone();
                self.answer(call, Ok(answer));
                return Ok(());
            }
            Goal::Created(_) | Goal::Joined(_) => {}
        }
        let own = slot.record.clone();
        for former in self.predecessors(&own, &netns)? {
            self.delete_endpoint(None, &former);
        }
        let joining = Joining {
            netns,
            calls: vec![call],
            step: Step::Begin,
        };
        self.set_goal(&own.id, Goal::Join(joining.into()));
        Ok(())
    }

    /// Lists the container's endpoints on the same network, which Docker has removed while this service was away.
    fn predecessors(&self, own: &Endpoint, netns: &PathBuf) -> Result<Vec<String>> {
        let mut former = Vec::new();
        for slot in self.endpoints.values() {
            let other = &slot.record;
            if other.id == own.id
                || other.binding.network != own.binding.network
                || matches!(slot.goal, Goal::Created(_) | Goal::Delete(_))
            {
                continue;
            }
            if slot.netns() == Some(netns) {
                if other.binding.id != own.binding.id {
                    return Err(Error::conflict(
                        "the container is on this network of the mesh already, under another name",
                    ));
                }
                former.push(other.id.clone());
            }
        }
        Ok(former)
    }

    /// Returns the former goal.
    fn set_goal(&mut self, id: &str, goal: Goal) -> Option<Goal> {
        let slot = self.endpoints.get_mut(id)?;
        Some(std::mem::replace(&mut slot.goal, goal))
    }

    fn joining(&mut self, id: &str) -> Option<&mut Joining> {
        match &mut self.endpoints.get_mut(id)?.goal {
            Goal::Join(joining) => Some(joining),
            _ => None,
        }
    }

    fn fail_join(&mut self, id: &str, error: Error) {
        let Some(joining) = self.joining(id) else {
            return;
        };
        joining.step = Step::Failing;
        let id = id.to_owned();
        self.refuse_join(error, move |machine, error| {
            machine.end_join(&id, Err(error))
        });
    }

    /// Gives up the joins whose calls have their deadline before `limit`.
    pub(super) fn fail_late_joins(&mut self, limit: Instant) {
        let mut late = Vec::new();
        for (id, slot) in &self.endpoints {
            if let Goal::Join(joining) = &slot.goal
                && !matches!(joining.step, Step::Failing)
                && let Some((at, Err(error))) =
                    joining.calls.last().and_then(|call| self.calls.get(call))
                && *at < limit
            {
                late.push((id.clone(), error.clone()));
            }
        }
        for (id, error) in late {
            self.survey_after_failure();
            self.fail_join(&id, error);
        }
    }

    /// Whether Docker has removed the endpoint, or may have done so while this service was away.
    pub(super) fn may_be_gone(&self, slot: &Slot) -> bool {
        match slot.goal {
            Goal::Delete(_) => true,
            Goal::Joined(None) => self.docker.unread.is_none(),
            _ => false,
        }
    }

    fn end_join(&mut self, id: &str, result: Result<Value>) {
        let Some(joining) = self.joining(id) else {
            return;
        };
        let calls = std::mem::take(&mut joining.calls);
        self.answer_all(calls, &result);
        let goal = match result {
            Ok(answer) => Goal::Joined(Some(answer)),
            Err(_) => Goal::Created(self.now),
        };
        self.set_goal(id, goal);
    }

    pub(super) fn delete_endpoint(&mut self, call: Option<Ticket>, id: &str) {
        self.end_join(id, Err(Error::not_found("the endpoint has been deleted")));
        let mut calls = Vec::from_iter(call);
        match self.endpoints.get_mut(id).map(|slot| &mut slot.goal) {
            Some(Goal::Delete(earlier)) => earlier.append(&mut calls),
            Some(goal) => *goal = Goal::Delete(calls),
            None => self.answer_all(calls, &Ok(Value::Null)),
        }
    }

    /// Removes endpoints for which Docker will not call.
    pub(super) fn reclaim(&mut self, is_gone: impl Fn(&Endpoint) -> bool) {
        let gone = self.endpoints().filter(|endpoint| is_gone(endpoint));
        for id in Vec::from_iter(gone.map(|endpoint| endpoint.id.clone())) {
            self.delete_endpoint(None, &id);
        }
    }

    pub(super) fn advance_endpoints(&mut self) {
        let is_open = |slot: &Slot| match slot.goal {
            Goal::Created(since) => self.now > since + NEXT_STEP,
            Goal::Joined(_) => false,
            Goal::Join(_) | Goal::Delete(_) => true,
        };
        let open = self.endpoints.values().filter(|slot| is_open(slot));
        for record in Vec::from_iter(open.map(|slot| slot.record.clone())) {
            let is_joining = self.joining(&record.id).is_some();
            let mut ids = [record.id.clone()].into_iter().chain(record.sandbox());
            if ids.any(|id| self.busy.contains(&id)) {
                continue;
            }
            if !is_joining {
                self.delete_endpoint(None, &record.id);
                self.disconnect(record, false);
            } else if record.netns.is_some() {
                self.disconnect(record, true);
            } else {
                self.advance_join(record);
            }
        }
        self.advance_files();
    }

    fn disconnect(&mut self, record: Endpoint, is_kept: bool) {
        let id = record.id.clone();
        let sandbox = record.sandbox();
        let ids = Vec::from_iter([id.clone()].into_iter().chain(sandbox));
        let endpoint = record.into();
        self.run_alone(
            ids,
            Job::Disconnect { endpoint, is_kept },
            move |machine, left| {
                machine.note_disconnected(&id);
                if !is_kept
                    && let Some(slot) = machine.endpoints.remove(&id)
                    && let Goal::Delete(calls) = slot.goal
                {
                    machine.answer_all(calls, &left.map(|_| Value::Null));
                }
            },
        );
    }

    fn note_disconnected(&mut self, id: &str) {
        let slot = self.endpoints.get_mut(id);
        let Some(netns) = slot.and_then(|slot| slot.record.netns.take()) else {
            return;
        };
        if self
            .endpoints()
            .all(|other| other.netns.as_ref() != Some(&netns))
        {
            self.sandboxes.remove(&sandbox_of(&netns));
        }
        schedule(&mut self.describe_at, self.now);
    }

    fn advance_join(&mut self, record: Endpoint) {
        let joining = self
            .joining(&record.id)
            .filter(|joining| !matches!(joining.step, Step::Failing));
        let Some(netns) = joining.map(|joining| joining.netns.clone()) else {
            return;
        };
        // An endpoint that Docker has left may still have the address, or the place in the sandbox.
        let is_in_the_way = |slot: &Slot| {
            let other = &slot.record;
            let has_address = other
                .addresses
                .iter()
                .any(|ip| record.addresses.contains(ip));
            !matches!(slot.goal, Goal::Joined(_))
                && other.netns.is_some()
                && other.binding.network == record.binding.network
                && (other.netns.as_ref() == Some(&netns)
                    || (has_address && matches!(slot.goal, Goal::Delete(_))))
        };
        let in_the_way = self.endpoints.values().filter(|slot| is_in_the_way(slot));
        let in_the_way = Vec::from_iter(in_the_way.map(|slot| slot.record.id.clone()));
        let sandbox = sandbox_of(&netns);
        if !in_the_way.is_empty() || self.busy.contains(&sandbox) {
            for id in in_the_way {
                self.delete_endpoint(None, &id);
            }
            return;
        }
        if self.sandboxes.contains_key(&sandbox) {
            return self.connect(record, netns, None);
        }
        let is_answering = self.docker.is_answering;
        let Some(joining) = self.joining(&record.id) else {
            return;
        };
        match &joining.step {
            Step::Begin => {
                joining.step = Step::AskingDocker;
                let id = record.id.clone();
                let endpoint = record.into();
                self.run(
                    Job::Identify {
                        endpoint,
                        is_answering,
                    },
                    move |machine, found| {
                        machine.note_identity(&id, found.map(|found| found.containers().pop()));
                    },
                );
            }
            Step::Ready(spec) => {
                let spec = SandboxSpec::clone(spec);
                self.connect(record, netns, Some(spec));
            }
            _ => {}
        }
    }

    fn note_identity(&mut self, id: &str, found: Result<Option<Container>>) {
        match found {
            Ok(Some(container)) if self.can_order_names() || container.endpoints().count() == 1 => {
                self.prepare(id, Some(container), None)
            }
            Ok(container) => {
                if let Some(joining) = self.joining(id) {
                    joining.step = Step::NeedsFiles(container);
                }
            }
            Err(error) => {
                let error = self.blame_self(Error::system(error));
                self.fail_join(id, error);
            }
        }
    }

    /// At a boot, one reading serves all containers that have come before it.
    fn advance_files(&mut self) {
        if self.is_reading_files {
            return;
        }
        let mut ids = Vec::new();
        for (id, slot) in &mut self.endpoints {
            if let Goal::Join(joining) = &mut slot.goal
                && let Step::NeedsFiles(container) = &mut joining.step
            {
                joining.step = Step::ReadingFiles(container.take());
                ids.push(id.clone());
            }
        }
        if ids.is_empty() {
            return;
        }
        self.is_reading_files = true;
        self.run(Job::ReadFiles, move |machine, read| {
            machine.is_reading_files = false;
            let stored = read.map(Outcome::containers);
            for id in ids {
                if let Some(joining) = machine.joining(&id)
                    && let Step::ReadingFiles(container) = &mut joining.step
                {
                    let container = container.take();
                    match (&stored, &container) {
                        // Without the names on its other networks, it might reach a stranger's database.
                        (Err(error), Some(_)) => {
                            let error = machine.blame_self(Error::system(error));
                            machine.fail_join(&id, error);
                        }
                        _ => machine.prepare(&id, container, stored.as_deref().ok()),
                    }
                }
            }
        });
    }

    /// Works out the new sandbox. A container that Docker has not named may be any of the `stored` ones on its network.
    fn prepare(&mut self, id: &str, container: Option<Container>, stored: Option<&[Container]>) {
        let labels = match container.as_ref().map(own_labels).transpose() {
            Ok(labels) => labels,
            Err(error) => return self.fail_join(id, error),
        };
        let Some((record, netns)) = self
            .endpoints
            .get(id)
            .and_then(|slot| Some((&slot.record, slot.netns()?)))
        else {
            return;
        };
        let binding = &record.binding;
        let names = match stored {
            Some(stored) => self.local_names(stored),
            None => self.local_names(self.docker.containers.values()),
        };
        let (known, search_order) = match (&container, stored) {
            (Some(container), _) => (Knowledge::Labels, names.search_order(container)),
            (None, None) => (Knowledge::Refused, Vec::new()),
            (None, Some(stored)) => {
                let is_on = |one: &Container, network| one.endpoint_on(network).is_some();
                let candidates = stored.iter().filter(|one| is_on(one, &binding.id));
                let orders = candidates.flat_map(|one| names.search_order(one));
                let earlier = orders.flat_map(|(_, names)| names.into_keys());
                let earlier = earlier.map(|name| (name, Vec::new())).collect();
                // Docker notes a network's id only when the container first starts there.
                let may_join = |one: &&Container| is_on(one, &binding.id) || is_on(one, "");
                let mut known = Knowledge::Nothing;
                if stored.iter().filter(may_join).any(limits_outgoing) {
                    known = Knowledge::Refused;
                }
                (known, vec![(binding.network.clone(), earlier)])
            }
        };
        let spec = SandboxSpec {
            container_id: sandbox_of(netns),
            container_name: container.as_ref().map_or_default(|one| one.name.clone()),
            labels: labels.unwrap_or_default(),
            ipv6_disabled: binding.has_ipv6 && record.addresses.iter().all(|ip| ip.is_ipv4()),
            role: Role::Borrowed {
                netns: netns.clone(),
                known,
                search_order,
            },
            ..SandboxSpec::default()
        };
        if let Some(joining) = self.joining(id) {
            joining.step = Step::Ready(spec.into());
        }
    }

    fn connect(&mut self, mut record: Endpoint, netns: PathBuf, spec: Option<SandboxSpec>) {
        let id = record.id.clone();
        let sandbox = sandbox_of(&netns);
        record.netns = Some(netns);
        if let Some(slot) = self.endpoints.get_mut(&id) {
            slot.record = record.clone();
        }
        let known = match spec.as_ref().map(|spec| &spec.role) {
            Some(Role::Borrowed { known, .. }) => known.clone(),
            _ => Knowledge::Nothing,
        };
        let new = Sandbox {
            known,
            described: None,
        };
        let entry = self.sandboxes.entry(sandbox.clone()).or_insert(new);
        // The new endpoint has no names yet.
        entry.described = None;
        let job = Connect {
            holders: self.take_holders(&record),
            endpoint: record,
            sandbox: spec,
        };
        self.run_alone(
            vec![id.clone(), sandbox],
            Job::Connect(job.into()),
            move |machine, joined| {
                schedule(&mut machine.describe_at, machine.now);
                match joined {
                    Ok(Outcome::Joined(answer)) => machine.end_join(&id, Ok(answer)),
                    Ok(_) => machine.end_join(&id, Ok(Value::Null)),
                    Err(error) => {
                        machine.note_disconnected(&id);
                        let error = machine.blame_self(error);
                        machine.fail_join(&id, error);
                    }
                }
            },
        );
    }
}
