//! Answers the user's commands, from this host or through the mesh.

use std::collections::BTreeMap;
use std::time::Duration;

use async_trait::async_trait;
use cnm::model::{HOST_SANDBOX, Knowledge};
use engine_types::container::Summary;
use engine_types::network::Inspect;
use engine_types::pontoon::{Explanation, Step, StepState};
use engine_types::{Error, Result};
use explain::{Container, Target};
use mesh::{Containers, Inventory};
use serde::Serialize;
use serde_json::Value;

use crate::docker::{name_of, networks_of};
use crate::driver::Driver;
use crate::labels::why_rules_miss;
use crate::leave::Departure;
use crate::machine::{Call, Input, Machine};
use crate::names::Clash;
use crate::records::NAME;

/// `pontoon doctor` takes a service that needs two seconds for a missing one.
const DOCTORS_PATIENCE: Duration = Duration::from_millis(1700);

/// Problems and warnings about Docker and the mesh. In each text, advice follows the first full stop.
#[derive(Default, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct Findings {
    pub problems: Vec<String>,
    pub warnings: Vec<String>,
}

#[async_trait]
impl Containers for Driver {
    async fn explain(&self, from: &str, to: &str, port: Option<&str>) -> Result<Explanation> {
        let port = port.map(str::parse).transpose()?;
        self.check_docker().await?;
        let container = self.jobs.inspect(from).await?.ok_or_else(|| {
            Error::not_found(format!(
                "this host has no container {from}: name its host with --node"
            ))
        })?;
        let name = container.name();
        let id = &self
            .read(|machine| machine.sandbox_of(&container))
            .ok_or_else(|| {
                Error::invalid(format!(
                    "container {name} does not run on a network of the mesh"
                ))
            })?;
        let networks = &self.jobs.networks;
        let mut explanation = networks
            .explain(Container { id, name }, Target::Named(to), port)
            .await?;
        for step in &mut explanation.steps {
            if step.name == "policy"
                && step.state == StepState::Wrong
                && let Some(reason) = why_rules_miss(&container, &step.text)
            {
                step.advice = reason;
            }
        }
        let mut clashes = self.clashes(Some(&container.id)).into_iter();
        let at = explanation
            .steps
            .iter()
            .position(|step| step.name == "name");
        if let Some(clash) = clashes.find(|clash| clash.name.eq_ignore_ascii_case(to))
            && let Some(at) = at
        {
            let step = Step {
                name: "name".into(),
                state: StepState::Skipped,
                text: clash.text,
                advice: String::new(),
            };
            explanation.steps.insert(at + 1, step);
        }
        Ok(explanation)
    }

    fn policy_inventory(&self) -> Inventory {
        let sandboxes = self.jobs.networks.borrowed().into_keys();
        let sandboxes = sandboxes.map(|id| (id, Vec::new())).collect();
        self.jobs.networks.policy_inventory(sandboxes)
    }

    fn needs(&self, network: &str) -> bool {
        let is_used = self.read(|machine| {
            let mut joined = machine
                .endpoints()
                .filter(|endpoint| endpoint.netns.is_some());
            let mut on_demand = machine.bindings().filter(|binding| binding.is_on_demand);
            joined.any(|endpoint| endpoint.binding.network == network)
                || on_demand.any(|binding| binding.network == network)
        });
        let own = self.jobs.networks.endpoints(HOST_SANDBOX);
        is_used || own.values().any(|own| own.network_id == network)
    }

    async fn settle(&self) -> Result<()> {
        self.check_docker().await?;
        let refused = self.ask(Call::Settle).await?;
        let mut problems: Vec<String> = serde_json::from_value(refused).map_err(Error::system)?;
        let networks = &self.jobs.networks;
        let warnings = networks
            .overlap_warnings()
            .into_iter()
            .chain(networks.waiting());
        problems.extend(warnings.map(|text| text.trim_start_matches("WARNING: ").into()));
        if problems.is_empty() {
            return Ok(());
        }
        Err(Error::conflict(problems.join("; ")))
    }
}

impl Driver {
    /// A service that has just started may have yet to connect to Docker.
    async fn check_docker(&self) -> Result<()> {
        for _ in 0..20 {
            if self.read(Machine::is_docker_answering) {
                return Ok(());
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        Err(Error::unavailable(format!(
            "Docker does not answer at {}. Start it",
            self.config.docker_socket.display()
        )))
    }

    fn clashes(&self, container: Option<&str>) -> Vec<Clash> {
        let bound: Vec<String> = self.read(|machine| {
            machine
                .bindings()
                .map(|binding| binding.network.clone())
                .collect()
        });
        let on_mesh = bound
            .into_iter()
            .map(|id| (id.clone(), self.jobs.networks.names_on(&id)));
        let on_mesh = BTreeMap::from_iter(on_mesh);
        self.read(|machine| machine.clashes(container, &on_mesh))
    }

    pub async fn findings(&self) -> Findings {
        let problems = match tokio::time::timeout(DOCTORS_PATIENCE, self.find_problems()).await {
            Ok(found) => found.unwrap_or_else(|error| vec![error.message]),
            Err(_) => vec!["Docker does not answer in time. See journalctl -u docker".into()],
        };
        let warnings = self
            .clashes(None)
            .into_iter()
            .map(|clash| clash.text)
            .collect();
        Findings { problems, warnings }
    }

    async fn find_problems(&self) -> Result<Vec<String>> {
        self.check_docker().await?;
        let docker = &self.jobs.docker;
        let networks = &self.jobs.networks;
        let mut problems = self.read(|machine| machine.problems().to_vec());
        let is_closed = |known| matches!(known, Knowledge::Nothing | Knowledge::Refused);
        if networks.borrowed().into_values().any(is_closed) {
            problems.push("a container accepts no connections, because its labels are unknown or wrong. See journalctl -u pontoon-mesh".into());
        }
        let dockers: Vec<Inspect> = docker.get("/networks").await?;
        for network in &dockers {
            let is_ignored =
                network.driver != NAME && network.options.iter().any(policy::has_policy);
            if is_ignored || network.labels.iter().any(policy::has_policy) {
                problems.push(format!("nothing enforces the policy of network {}. Give it to pontoon network create, with --opt", network.name));
            }
        }
        let info: Value = docker.get("/info").await?;
        if info["Swarm"]["LocalNodeState"]
            .as_str()
            .is_some_and(|state| state != "inactive")
        {
            problems.push("Docker is in a swarm, whose gossip needs the same port 7946 as the mesh's, so the networks of only one of them reach other hosts. Run docker swarm leave, or else pontoon mesh leave, and then restart Docker".into());
        }
        for container in docker.get::<Vec<Summary>>("/containers/json").await? {
            let mut is_on_mesh = false;
            for (name, listed) in networks_of(&container) {
                let find = |machine: &Machine| {
                    machine
                        .endpoints()
                        .find(|own| own.id == listed.endpoint_id)
                        .cloned()
                };
                let Some(endpoint) = self.read(find) else {
                    continue;
                };
                is_on_mesh = true;
                if let Some(sandbox) = endpoint.sandbox()
                    && networks
                        .lacks_interface(&sandbox, &endpoint.binding.network)
                        .await
                        == Ok(true)
                {
                    problems.push(format!(
                        "container {} has lost its interface on network {name}. Restart it",
                        name_of(&container)
                    ));
                }
            }
            if !is_on_mesh && container.labels.iter().any(policy::has_policy) {
                problems.push(format!("nothing enforces the policy of container {}. Connect it to a network of the mesh", name_of(&container)));
            }
        }
        Ok(problems)
    }

    /// Takes all networks away from Docker, and this host out of the mesh. Returns warnings about what is left to do.
    pub async fn leave(&self, force: bool, is_dry_run: bool) -> Result<Option<String>> {
        self.check_docker().await?;
        Departure::check(&self.config.docker_socket, force).await?;
        if is_dry_run {
            return Ok(None);
        }
        self.feed(Input::Leaving(true));
        let taken = self.take_networks_away(force).await;
        if taken.is_err() {
            self.feed(Input::Leaving(false));
        }
        let mut warnings = taken?;
        warnings.extend(
            self.jobs
                .mesh
                .leave()
                .await
                .err()
                .map(|error| error.message),
        );
        Ok((!warnings.is_empty()).then(|| warnings.join("; ")))
    }

    async fn take_networks_away(&self, force: bool) -> Result<Vec<String>> {
        // Docker may be getting a network right now.
        self.ask(Call::Settle).await?;
        let departure = Departure::check(&self.config.docker_socket, force).await?;
        let warnings = departure.apply(&self.config.data_root).await?;
        // A full disk or a damaged record must not keep the host here. Its links are removed with the service.
        for exposure in self.jobs.networks.exposures().unwrap_or_default() {
            if let Err(error) = self.jobs.networks.hide(&exposure.network_id).await {
                tracing::warn!(%error, "cannot take the host off a network");
            }
        }
        Ok(warnings)
    }
}
