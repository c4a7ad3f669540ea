//! Answers the user's commands, from this host or through the mesh.

use std::sync::atomic::Ordering;
use std::time::Duration;

use async_trait::async_trait;
use cnm::model::{GATEWAY_BRIDGE, HOST_SANDBOX, Knowledge};
use engine_types::container::Summary;
use engine_types::network::Inspect;
use engine_types::pontoon::Explanation;
use engine_types::{Error, ErrorKind, Result};
use explain::{Container, Target};
use mesh::{Containers, Inventory};
use serde_json::json;

use crate::docker::{name_of, networks_of};
use crate::driver::{Driver, NAME, sandbox_of};

/// `pontoon doctor` takes a service that needs two seconds for a missing one.
const DOCTORS_PATIENCE: Duration = Duration::from_millis(1700);

#[async_trait]
impl Containers for Driver {
    async fn explain(&self, from: &str, to: &str, port: Option<&str>) -> Result<Explanation> {
        let port = port.map(str::parse).transpose()?;
        self.check_docker()?;
        let inspected = match self.docker.inspect(from).await {
            Err(error) if error.kind == ErrorKind::NotFound => {
                return Err(Error::not_found(format!(
                    "this host has no container {from}: name its host with --node"
                )));
            }
            inspected => inspected?,
        };
        let id = &sandbox_of(&inspected.network_settings.sandbox_key);
        let name = inspected.name.trim_start_matches('/');
        if self.networks.sandbox(id).is_none() {
            return Err(Error::invalid(format!(
                "container {name} does not run on a network of the mesh"
            )));
        }
        self.networks
            .explain(Container { id, name }, Target::Named(to), port)
            .await
    }

    fn policy_inventory(&self) -> Inventory {
        let sandboxes = self.networks.borrowed().into_keys();
        self.networks
            .policy_inventory(sandboxes.map(|id| (id, Vec::new())).collect())
    }

    fn needs(&self, network: &str) -> bool {
        self.endpoints
            .any(|endpoint| endpoint.binding.network == network && endpoint.netns.is_some())
            || self
                .bindings
                .any(|binding| binding.network == network && binding.is_on_demand)
            || self
                .networks
                .endpoints(HOST_SANDBOX)
                .values()
                .any(|own| own.network_id == network)
    }

    async fn settle(&self) -> Result<()> {
        self.check_docker()?;
        let mut problems = self.settle_networks().await?;
        let warnings = self
            .networks
            .overlap_warnings()
            .into_iter()
            .chain(self.networks.waiting());
        problems.extend(warnings.map(|text| text.trim_start_matches("WARNING: ").into()));
        if problems.is_empty() {
            return Ok(());
        }
        Err(Error::conflict(problems.join("; ")))
    }
}

impl Driver {
    fn check_docker(&self) -> Result<()> {
        if self.docker.is_answering.load(Ordering::Relaxed) {
            return Ok(());
        }
        Err(Error::unavailable(format!(
            "Docker does not answer at {}. Start it",
            self.config.docker_socket.display()
        )))
    }

    /// Lists what is wrong between Docker and the mesh. Advice follows the first full stop.
    pub async fn problems(&self) -> Vec<String> {
        match tokio::time::timeout(DOCTORS_PATIENCE, self.find_problems()).await {
            Ok(found) => found.unwrap_or_else(|error| vec![error.message]),
            Err(_) => vec!["Docker does not answer in time. See journalctl -u docker".into()],
        }
    }

    async fn find_problems(&self) -> Result<Vec<String>> {
        self.check_docker()?;
        let mut problems = self.settling.lock().await.problems.clone();
        if self
            .networks
            .borrowed()
            .values()
            .any(|known| matches!(known, Knowledge::Nothing | Knowledge::Refused))
        {
            problems.push("a container accepts no connections, because its labels are unknown or wrong. See journalctl -u pontoon-mesh".into());
        }
        for network in self.docker.get::<Vec<Inspect>>("/networks").await? {
            let is_ignored =
                network.driver != NAME && network.options.iter().any(policy::has_policy);
            if is_ignored || network.labels.iter().any(policy::has_policy) {
                problems.push(format!("nothing enforces the policy of network {}. Give it to pontoon network create, with --opt", network.name));
            }
        }
        for container in self.docker.get::<Vec<Summary>>("/containers/json").await? {
            let mut is_on_mesh = false;
            for (name, listed) in networks_of(&container) {
                let Some(endpoint) = self.endpoints.get(&listed.endpoint_id) else {
                    continue;
                };
                is_on_mesh = true;
                if let Some(sandbox) = endpoint.sandbox()
                    && self
                        .networks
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

    /// Takes all networks away from Docker, and this host out of the mesh. Returns a warning if the other hosts do not know that.
    pub async fn leave(&self, force: bool, is_dry_run: bool) -> Result<Option<String>> {
        self.check_docker()?;
        let mut settling = self.settling.lock().await;
        let dockers: Vec<Inspect> = self.docker.get("/networks").await?;
        let ours = Vec::from_iter(dockers.iter().filter(|network| network.driver == NAME));
        // A stopped container could not start again without its network.
        let containers: Vec<Summary> = self.docker.get("/containers/json?all=1").await?;
        let mut users = Vec::new();
        for network in &ours {
            let is_on_it = |container: &&Summary| {
                networks_of(container).any(|(name, endpoint)| {
                    *name == network.name || endpoint.network_id == network.id
                })
            };
            users.extend(
                containers
                    .iter()
                    .filter(is_on_it)
                    .map(|container| (container, network)),
            );
        }
        if !force && !users.is_empty() {
            let names = Vec::from_iter(users.iter().map(|(container, _)| name_of(container)));
            return Err(Error::conflict(format!(
                "these containers are on the mesh: {}. Remove them, or disconnect them with --force",
                names.join(", ")
            )));
        }
        if is_dry_run {
            return Ok(None);
        }
        for (container, network) in users {
            let path = format!("/networks/{}/disconnect", network.id);
            self.docker
                .post(&path, json!({"Container": container.id}))
                .await?;
        }
        for network in ours {
            self.docker.remove_network(&network.id).await?;
        }
        if let Some(bridge) = dockers
            .iter()
            .find(|network| network.name == GATEWAY_BRIDGE && self.is_younger(network))
        {
            // Docker refuses if another driver has come to use it.
            let _ = self.docker.remove_network(&bridge.id).await;
        }
        for exposure in self.networks.exposures()? {
            self.networks.hide(&exposure.network_id).await?;
        }
        settling.has_left = true;
        Ok(self.mesh.leave().await.err().map(|error| error.message))
    }

    /// Whether Docker has created a network since this service first ran.
    fn is_younger(&self, network: &Inspect) -> bool {
        let installed = self
            .config
            .data_root
            .metadata()
            .and_then(|root| root.created());
        let created = network.created.0.parse::<jiff::Timestamp>();
        matches!((installed, created), (Ok(installed), Ok(created)) if installed < std::time::SystemTime::from(created))
    }
}
