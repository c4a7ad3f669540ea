//! Compares Docker's state with ours, which makes up for lost calls and events, and gives Docker the mesh's networks.

use std::collections::BTreeSet;
use std::time::SystemTime;

use engine_types::Result;
use engine_types::network::Inspect;
use ipnet::IpNet;
use serde_json::json;

use super::messages::{Job, Outcome, Survey};
use super::networks::{OPTION, RESERVES, is_on_demand};
use super::state::{Goal, Machine, NEXT_STEP, Round, schedule};
use crate::records::{NAME, subnets};

fn reserved_for(network: &Inspect) -> Option<&String> {
    let options = network.options.as_ref().filter(|_| network.driver == NAME);
    options?.get(RESERVES)
}

fn ranges(network: &Inspect) -> Vec<IpNet> {
    subnets(network).map(|(subnet, _)| subnet).collect()
}

fn ipam_config(subnets: &[IpNet]) -> serde_json::Value {
    let configs = subnets
        .iter()
        .map(|subnet| json!({"Subnet": subnet.to_string()}));
    configs.collect()
}

impl Machine {
    pub(super) fn advance_survey(&mut self) {
        let surveys = &mut self.surveys;
        if let Some(round) = surveys.running.take_if(|round| round.open_jobs == 0) {
            surveys.problems.clone_from(&round.problems);
            for call in round.calls {
                self.answer(call, Ok(json!(round.problems)));
            }
        }
        let surveys = &mut self.surveys;
        let now = self.now;
        if surveys.running.is_some() || !self.docker.is_answering {
            return;
        }
        let is_full = surveys.all_at.take_if(|at| *at <= now).is_some();
        if surveys.networks_at.take_if(|at| *at <= now).is_none() && !is_full {
            return;
        }
        surveys.running = Some(Round {
            calls: std::mem::take(&mut surveys.waiting),
            ..Round::default()
        });
        // Docker stores an endpoint before it joins, so it lists all of these that still exist.
        let joined = self
            .endpoints
            .iter()
            .filter(|(_, slot)| matches!(slot.goal, Goal::Joined(_)));
        let joined = BTreeSet::from_iter(joined.map(|(id, _)| id.clone()));
        let began = self.wall_clock();
        let problem = "cannot read Docker's networks".to_owned();
        self.run_in_round(Job::Survey { is_full }, problem, move |machine, outcome| {
            let Ok(Outcome::Survey(survey)) = outcome else {
                return machine.survey_after_failure();
            };
            machine.compare_bindings(&survey.networks, began);
            if is_full {
                machine
                    .reclaim(|own| joined.contains(&own.id) && !survey.endpoints.contains(&own.id));
                machine.docker.pools.clone_from(&survey.pools);
                machine.inspect_all(survey.containers.clone());
            }
            if !machine.surveys.is_leaving {
                machine.update_networks(&survey);
            }
        });
    }

    /// If the job fails, the round has this problem, and another one follows.
    fn run_in_round(
        &mut self,
        job: Job,
        problem: String,
        then: impl FnOnce(&mut Self, Result<Outcome>) + Send + 'static,
    ) {
        self.round().open_jobs += 1;
        self.run(job, move |machine, outcome| {
            if let Err(error) = &outcome {
                machine.round().problems.push(format!("{problem}: {error}"));
                schedule(&mut machine.surveys.networks_at, machine.now + NEXT_STEP);
            }
            then(machine, outcome);
            machine.round().open_jobs -= 1;
        });
    }

    fn round(&mut self) -> &mut Round {
        self.surveys.running.get_or_insert_default()
    }

    fn compare_bindings(&mut self, dockers: &[Inspect], began: SystemTime) {
        // A network comes back if dockerd has run without its data for a while.
        for own in dockers.iter().filter(|own| own.driver == NAME) {
            let term = own.ipam.options.as_ref().and_then(|all| all.get(OPTION));
            if !self.networks.bindings.contains_key(&own.id)
                && let Some(Ok(network)) = term.map(|term| self.find_network(term).cloned())
                && ranges(&network) == ranges(own)
            {
                self.bind(None, own.id.clone(), &network, SystemTime::UNIX_EPOCH);
            }
        }
        let missing = self
            .bindings()
            .filter(|binding| dockers.iter().all(|own| own.id != binding.id));
        for binding in Vec::from_iter(missing.cloned()) {
            // Docker stores a network only after it has told the driver.
            if binding.created + NEXT_STEP < began {
                self.unbind(None, binding.id);
            } else {
                schedule(&mut self.surveys.networks_at, self.now + NEXT_STEP);
            }
        }
    }

    /// Whether Docker is to have one of the mesh's networks.
    fn is_wanted(&self, network: &Inspect) -> bool {
        !is_on_demand(network) || self.bindings().any(|binding| binding.network == network.id)
    }

    fn is_unwanted(&self, own: &Inspect) -> bool {
        if let Some(id) = reserved_for(own) {
            let network = self.find_network(id);
            return self.mesh.is_member && !network.is_ok_and(|network| self.is_wanted(network));
        }
        let binding = self.networks.bindings.get(&own.id);
        binding.is_some_and(|binding| self.mesh.removed.contains(&binding.network))
    }

    fn update_networks(&mut self, survey: &Survey) {
        let dockers = &survey.networks;
        for own in Vec::from_iter(dockers.iter().filter(|own| self.is_unwanted(own))) {
            let problem = format!(
                "the mesh has removed network {}, but Docker keeps it",
                own.name
            );
            self.run_in_round(
                Job::RemoveNetwork(own.id.clone()),
                problem,
                |machine, removed| {
                    if removed.is_err() {
                        return;
                    }
                    // Another network may get its name now, so users wait for the next round.
                    let calls = std::mem::take(&mut machine.round().calls);
                    machine.surveys.waiting.extend(calls);
                    schedule(&mut machine.surveys.networks_at, machine.now);
                },
            );
        }
        for network in self.mesh.networks.clone() {
            let name = &network.name;
            if name.ends_with(&format!("-{:.8}", network.id)) {
                self.round().problems.push(format!(
                    "hosts that were separated have each created a network of one name, and one is now called {name}. Take its containers down, and run pontoon network rm {name}"
                ));
                continue;
            }
            if !is_on_demand(&network) {
                self.offer(&network, dockers);
            }
            if self.is_wanted(&network)
                && dockers
                    .iter()
                    .all(|own| reserved_for(own) != Some(&network.id))
            {
                self.reserve(&network);
            }
        }
    }

    fn offer(&mut self, network: &Inspect, dockers: &[Inspect]) {
        let problem = format!("Docker lacks the mesh's network {}", network.name);
        if let Some(present) = dockers.iter().find(|other| other.name == network.name) {
            let binding = self.networks.bindings.get(&present.id);
            if binding.is_none_or(|binding| binding.network != network.id) {
                self.round().problems.push(format!(
                    "{problem}: it has another one of that name. Remove that with docker network rm"
                ));
            }
            return;
        }
        let request = json!({
            "Name": network.name,
            "Driver": NAME,
            // Docker allows --ip only in subnets that were named.
            "IPAM": {"Driver": NAME, "Options": {OPTION: network.id}, "Config": ipam_config(&ranges(network))},
            "Internal": network.internal,
            "EnableIPv4": network.enable_ipv4,
            "EnableIPv6": network.enable_ipv6,
        });
        self.run_in_round(Job::CreateNetwork(request), problem, |_, _| {});
    }

    /// Docker's own IPAM driver does not know the subnets of other drivers, and would give them to its next bridge.
    fn reserve(&mut self, network: &Inspect) {
        let mut contested = ranges(network);
        contested.retain(|own| {
            let overlaps = |pool: &IpNet| pool.contains(own) || own.contains(pool);
            own.addr().is_ipv4() && self.docker.pools.iter().any(overlaps)
        });
        if contested.is_empty() {
            return;
        }
        let request = json!({
            "Name": format!("pontoon-reserved-{:.12}", network.id),
            "Driver": NAME,
            "IPAM": {"Config": ipam_config(&contested)},
            "Options": {RESERVES: network.id},
            "EnableIPv4": true,
            "EnableIPv6": false,
        });
        let problem = format!(
            "Docker does not keep the subnet of network {} free",
            network.name
        );
        self.run_in_round(Job::CreateNetwork(request), problem, |_, _| {});
    }
}
