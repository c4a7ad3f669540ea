//! Takes the mesh's networks away from Docker. This needs only Docker's API, so it also works without the service.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::SystemTime;

use cnm::model::GATEWAY_BRIDGE;
use engine_types::container::Summary;
use engine_types::network::Inspect;
use engine_types::{Error, Result};
use serde_json::json;

use crate::docker::{Docker, is_on, name_of};
use crate::records::NAME;

/// Docker's networks, and the containers on those of the mesh.
pub struct Departure {
    docker: Docker,
    networks: Vec<Inspect>,
    /// The containers on the mesh. A stopped one could not start again without its network.
    users: Vec<Summary>,
}

impl Departure {
    /// Changes nothing. Fails if containers are on the mesh, unless it is forced.
    pub async fn check(docker_socket: &Path, force: bool) -> Result<Self> {
        let docker = Docker::new(docker_socket);
        let mut departure = Self {
            networks: docker.get("/networks").await?,
            users: Vec::new(),
            docker,
        };
        let mut users: Vec<Summary> = departure.docker.get("/containers/json?all=1").await?;
        users.retain(|container| departure.ours().any(|network| is_on(container, network)));
        departure.users = users;
        if !force && !departure.users.is_empty() {
            return Err(Error::conflict(format!(
                "these containers are on the mesh: {}. Remove them, or disconnect them with --force",
                departure.names()
            )));
        }
        Ok(departure)
    }

    pub fn containers(&self) -> &[Summary] {
        &self.users
    }

    fn ours(&self) -> impl Iterator<Item = &Inspect> {
        self.networks
            .iter()
            .filter(|network| network.driver == NAME)
    }

    fn names(&self) -> String {
        let names = BTreeSet::from_iter(self.users.iter().map(name_of));
        Vec::from_iter(names).join(", ")
    }

    /// Returns warnings about what is not as it was before the mesh. `data_root` is the service's.
    pub async fn apply(&self, data_root: &Path) -> Result<Vec<String>> {
        for network in self.ours() {
            for container in self.users.iter().filter(|user| is_on(user, network)) {
                let request = json!({"Container": container.id});
                let path = format!("/networks/{}/disconnect", network.id);
                self.docker.post(&path, Some(request)).await?;
            }
            self.docker.remove_network(&network.id).await?;
        }
        let mut warnings = Vec::new();
        if !self.users.is_empty() {
            warnings.push(format!(
                "these containers have lost their networks of the mesh: {}. Create them again, or give them another with docker network connect",
                self.names()
            ));
        }
        let guarded = self
            .users
            .iter()
            .filter(|user| user.labels.iter().any(policy::has_policy));
        for name in guarded.map(name_of) {
            warnings.push(format!(
                "nothing enforces the policy of {name} any more, so its ports are open"
            ));
        }
        let mut all = self.networks.iter();
        let bridge =
            all.find(|network| network.name == GATEWAY_BRIDGE && is_younger(network, data_root));
        if let Some(bridge) = bridge
            && let Err(error) = self.docker.remove_network(&bridge.id).await
        {
            warnings.push(format!("the network {GATEWAY_BRIDGE} stays: {error}"));
        }
        Ok(warnings)
    }
}

/// Whether Docker has created a network since the service first ran.
fn is_younger(network: &Inspect, data_root: &Path) -> bool {
    let installed = data_root.metadata().and_then(|root| root.created());
    let created = network.created.0.parse::<jiff::Timestamp>();
    let created = created.and_then(SystemTime::try_from);
    matches!((installed, created), (Ok(installed), Ok(created)) if installed < created)
}
