//! The mesh's interface to this host's networks and containers.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use async_trait::async_trait;
use engine_types::Result;
use engine_types::pontoon::Explanation;
pub use policy::Inventory;

/// The engine that runs this host's containers.
#[async_trait]
pub trait Containers: Send + Sync + 'static {
    async fn explain(&self, from: &str, to: &str, port: Option<&str>) -> Result<Explanation>;

    fn policy_inventory(&self) -> Inventory;

    /// Whether this host's endpoints on a network keep it from being removed.
    fn needs(&self, _network: &str) -> bool {
        true
    }

    /// Ids and names of the containers that a restart policy keeps on one of the networks with these ids. `None` if the engine
    /// cannot tell: a host that has lost its identity then waits for [`Mesh::admit`](crate::Mesh::admit).
    fn restarting(&self, _networks: &dyn Fn(&str) -> bool) -> Option<BTreeMap<String, String>> {
        None
    }

    /// Returns when the engine has the mesh's present networks.
    async fn settle(&self) -> Result<()> {
        Ok(())
    }
}

pub struct Local {
    pub networks: cnm::Controller,
    /// The engine starts after the mesh.
    pub containers: OnceLock<Arc<dyn Containers>>,
    /// Other hosts may ask for flows, policies and diagnoses.
    pub is_open: bool,
}
