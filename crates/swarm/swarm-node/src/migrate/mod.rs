//! Moves a swarm node from Docker's engine to this one, and back (`pontoon migrate`).
//!
//! ```text
//!   <docker>/swarm ──── certificate, key, root, managers, addresses, log ────► <pontoon>/swarm
//!         │                                                                          │
//!         └─► <docker>/swarm-moved-to-pontoon ◄──── renewed certificate, log ────────┘   (undo)
//! ```
//!
//! Two engines must never run as the same node, because that would disturb the whole swarm. So Docker's directory is renamed
//! before this engine gets the node's files, this engine's directory is renamed before Docker gets its own back, and both engines
//! must be stopped. After a crash in between neither engine has the node; `undo` repairs that.

mod addresses;
mod docker_data;
mod files;
mod manager_log;
mod preflight;

use std::path::PathBuf;

use engine_types::{Error, Result};
use serde::Serialize;
use swarm::agent::known_managers;

use self::files::{copy, load_identity, private_dir, rename};
use crate::errors;
use crate::membership::state_file;

pub use docker_data::{Kind, NotMoved};

const SWARM: &str = "swarm";
/// Docker's `swarm` directory after the move.
const MOVED_AWAY: &str = "swarm-moved-to-pontoon";
/// A directory that is still being filled, or that is about to be removed.
const PARTIAL: &str = "swarm.migrating";
/// The addresses of the managers, in the same format for both engines.
const MANAGERS: &str = "state.json";

/// The data directories of both engines.
#[derive(Clone, Debug)]
pub struct DataRoots {
    /// dockerd's `--data-root`
    pub docker: PathBuf,
    /// dockerd's `--exec-root`, if it is known
    pub docker_exec: Option<PathBuf>,
    /// This engine's `--data-root`
    pub pontoon: PathBuf,
    /// This engine's `--exec-root`, which has the process ids of running containers
    pub exec: PathBuf,
}

/// Whether and how a node can be moved, as `pontoon migrate` prints it.
#[derive(Clone, Debug, Default, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct Plan {
    pub from: PathBuf,
    pub to: PathBuf,
    pub node: Option<Node>,
    #[serde(rename = "Leaves")]
    pub not_moved: Vec<NotMoved>,
    /// What the user has to do before the move.
    #[serde(rename = "First")]
    pub todo: Vec<String>,
    /// Why the node cannot be moved at all.
    pub refused: Vec<String>,
    /// What the user has to do after the move.
    #[serde(rename = "Then")]
    pub afterwards: Vec<String>,
}

/// The node that is moved.
#[derive(Clone, Debug, Serialize)]
pub struct Node {
    #[serde(rename = "ID")]
    pub id: String,
    #[serde(rename = "SwarmID")]
    pub swarm_id: String,
    #[serde(rename = "IsManager")]
    pub manager: bool,
    #[serde(rename = "CertificateExpires")]
    pub expires: String,
    #[serde(rename = "Managers")]
    pub managers: Vec<String>,
    #[serde(rename = "ListenAddr")]
    pub listen: String,
    #[serde(rename = "AdvertiseAddr")]
    pub advertise: String,
    #[serde(rename = "DataPathAddr")]
    pub data_path: String,
}

impl Plan {
    pub fn is_ready(&self) -> bool {
        self.todo.is_empty() && self.refused.is_empty()
    }
}

impl DataRoots {
    /// Moves the node from Docker to this engine. Call it only if [`Self::plan`] is ready.
    pub fn apply(&self) -> Result<()> {
        let (docker, pontoon) = (self.docker.join(SWARM), self.pontoon.join(SWARM));
        let partial = self.pontoon.join(PARTIAL);
        let identity = load_identity(&docker)?;
        let state = addresses::complete(
            state_file::load(&docker)?.unwrap_or_default(),
            &known_managers(&docker),
        )?;
        // dockerd gives itself five seconds to leave the ingress network when it stops. A namespace
        // that remains keeps that network's VNI and this node's address.
        if let Some(exec) = &self.docker_exec {
            netstate::remove_docker_leftovers(&exec.join("netns")).map_err(Error::system)?;
        }
        let copy_and_rename = || {
            state_file::remove_dir(&partial)?;
            private_dir(&partial)?;
            identity.save_in(&partial).map_err(errors::from_ca)?;
            copy(&docker.join(MANAGERS), &partial.join(MANAGERS))?;
            state_file::save(&partial, &state)?;
            if identity.is_manager() {
                manager_log::take(&docker, &partial)?;
            }
            rename(&docker, &self.docker.join(MOVED_AWAY))
        };
        if let Err(error) = copy_and_rename() {
            let _ = state_file::remove_dir(&partial);
            return Err(error);
        }
        rename(&partial, &pontoon)?;
        match identity.is_manager() {
            true => manager_log::retire(&self.docker.join(MOVED_AWAY)),
            false => Ok(()),
        }
    }

    /// Moves the node back to Docker with its renewed certificate, and removes this engine's links, firewall rules and namespaces
    /// from the kernel. Call it only if [`Self::plan_undo`] is ready.
    pub async fn undo(&self, kernel: &netstate::NetState) -> Result<()> {
        let (moved_away, pontoon) = (self.docker.join(MOVED_AWAY), self.pontoon.join(SWARM));
        let partial = self.pontoon.join(PARTIAL);
        if pontoon.exists() {
            let identity = load_identity(&pontoon)?;
            identity.save_in(&moved_away).map_err(errors::from_ca)?;
            copy(&pontoon.join(MANAGERS), &moved_away.join(MANAGERS))?;
            manager_log::give_back(&identity, &moved_away)?;
            kernel.undo_forwarding().await.map_err(Error::system)?;
            kernel.remove_leftovers().await.map_err(Error::system)?;
            state_file::remove_dir(&partial)?;
            rename(&pontoon, &partial)?;
        }
        rename(&moved_away, &self.docker.join(SWARM))?;
        state_file::remove_dir(&partial)
    }
}
