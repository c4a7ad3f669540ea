//! Collects the inventories of all nodes, and adds the containers that are being created.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::{Duration, Instant};

use axum::http::Method;
use engine_types::{Error, Result};
use swarm_node::NodeEngine;

use crate::backend::Api;
use crate::remote::{Answers, Nodes};
use crate::routes::inventory::{Container, Inventory, Question, image_and_paths};
use crate::whole_swarm::find::LONG_WAIT;
use crate::whole_swarm::last_seen;

/// How long a creation is remembered after its end. No survey takes as long.
const REMEMBERED: Duration = Duration::from_secs(30);

/// Locked while a node is chosen, and never while one is asked.
static CREATIONS: Mutex<Vec<Creation>> = Mutex::new(Vec::new());

struct Creation {
    node_id: String,
    container: Container,
    volumes: BTreeSet<String>,
    ended: Arc<OnceLock<Instant>>,
}

/// Holds a new container's name, ports, reservations and volumes until its node reports them.
pub struct Claim(Arc<OnceLock<Instant>>);

impl Drop for Claim {
    fn drop(&mut self) {
        self.0.get_or_init(Instant::now);
    }
}

pub struct Survey {
    began: Instant,
    /// This manager's image and paths, also if it takes no containers itself.
    pub own: Inventory,
    pub found: Vec<(NodeEngine, Inventory)>,
    pub failed: Vec<(NodeEngine, Error)>,
}

pub struct Choice {
    pub node: NodeEngine,
    pub container: Container,
    pub lacks_image: bool,
    pub warnings: Vec<String>,
}

impl Survey {
    pub async fn take(api: &Api, nodes: &Nodes, question: &Question) -> Result<Self> {
        let own = image_and_paths(&api.backend.engine, question).await;
        let began = Instant::now();
        let target = question.target()?;
        let all = api.backend.cluster.engines()?;
        let Answers { found, failed } = nodes
            .ask_each::<Inventory>(LONG_WAIT, all, Method::GET, &target)
            .await;
        for (node, inventory) in &found {
            last_seen::with(node, |seen| {
                seen.names.clear();
                for container in &inventory.containers {
                    seen.add(&container.name);
                }
            });
        }
        Ok(Self {
            began,
            own,
            found,
            failed,
        })
    }

    /// Fails if a node that has not answered was last seen with a container of this name.
    pub fn check_silent_nodes(&self, name: &str) -> Result<()> {
        for (node, error) in &self.failed {
            if node.is_offered && last_seen::with(node, |seen| seen.names.contains(name)) {
                return Err(Error::unavailable(format!(
                    "{error}, and may have a container {name}: for a second one, write NODE/{name}"
                )));
            }
        }
        Ok(())
    }

    /// Calls `choose` with all earlier choices of this manager, and records its choice.
    pub fn claim(
        mut self,
        volumes: &BTreeSet<String>,
        choose: impl FnOnce(&Self) -> Result<Choice>,
    ) -> Result<(Choice, Claim)> {
        let mut creations = CREATIONS.lock().unwrap_or_else(PoisonError::into_inner);
        for creation in creations.iter() {
            if creation
                .ended
                .get()
                .is_none_or(|ended| *ended >= self.began)
            {
                self.add(creation);
            }
        }
        creations.retain(|c| {
            c.ended
                .get()
                .is_none_or(|ended| ended.elapsed() < REMEMBERED)
        });
        let choice = choose(&self)?;
        let claim = Claim(Arc::default());
        creations.push(Creation {
            node_id: choice.node.id.clone(),
            container: choice.container.clone(),
            volumes: volumes.clone(),
            ended: claim.0.clone(),
        });
        Ok((choice, claim))
    }

    fn add(&mut self, creation: &Creation) {
        let Some((_, inventory)) = self
            .found
            .iter_mut()
            .find(|(node, _)| node.id == creation.node_id)
        else {
            return;
        };
        if !inventory
            .containers
            .iter()
            .any(|other| other.name == creation.container.name)
        {
            inventory.containers.push(creation.container.clone());
        }
        for volume in &creation.volumes {
            inventory.volumes.entry(volume.clone()).or_insert(true);
        }
    }

    /// Returns the container of that name, with its node.
    pub fn container(&self, name: &str) -> Option<(&NodeEngine, &Container)> {
        self.found.iter().find_map(|(node, inventory)| {
            Some((
                node,
                inventory
                    .containers
                    .iter()
                    .find(|other| other.name == name)?,
            ))
        })
    }

    pub fn any(&self, has: impl Fn(&Inventory) -> bool) -> bool {
        self.found.iter().any(|(_, inventory)| has(inventory))
    }
}
