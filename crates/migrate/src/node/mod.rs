//! Moves a swarm node from Docker to Pontoon, and back (`pontoon migrate`).
//!
//! ```text
//!   <docker>/swarm ──── certificate, key, root, managers, addresses, log ────► <pontoon>/swarm
//!         │                                                                          │
//!         └─► <docker>/swarm-moved-to-pontoon ◄──── renewed certificate, log ────────┘   (undo)
//! ```
//!
//! Two engines must never run as the same node, because that would disturb the whole swarm. So Docker's directory is renamed
//! before Pontoon gets the node's files, Pontoon's directory is renamed before Docker gets its own back, and both engines
//! must be stopped. After a crash in between neither engine has the node; either direction repairs that.

mod addresses;
mod files;
mod manager_log;
mod preflight;

use std::path::PathBuf;

use engine_types::{Error, Result};
use serde::Serialize;
use swarm::agent::known_managers;

use self::files::{copy_if_present, is_member, load_identity, private_dir, rename};
use swarm_node::state_file;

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
    /// Pontoon's `--data-root`
    pub pontoon: PathBuf,
}

/// Whether a node can be moved.
#[derive(Clone, Debug, Default)]
pub struct Plan {
    /// `None` if the engine is in no swarm.
    pub node: Option<Node>,
    /// Why it cannot.
    pub refused: Vec<String>,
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

impl DataRoots {
    /// Whether Docker's node is with Pontoon, or on its way.
    pub fn is_moved(&self) -> bool {
        self.docker.join(MOVED_AWAY).exists()
    }

    /// Moves the node from Docker to Pontoon, or completes that. Both engines must be stopped.
    pub fn apply(&self) -> Result<()> {
        let moved_away = self.docker.join(MOVED_AWAY);
        let partial = self.pontoon.join(PARTIAL);
        if !self.is_moved() {
            if !is_member(&self.docker.join(SWARM)) {
                return Ok(());
            }
            self.copy_and_set_aside()?;
        }
        if partial.exists() {
            rename(&partial, &self.pontoon.join(SWARM))?;
        }
        if manager_log::is_usable(&moved_away) {
            manager_log::retire(&moved_away)?;
        }
        Ok(())
    }

    fn copy_and_set_aside(&self) -> Result<()> {
        let docker = self.docker.join(SWARM);
        let partial = self.pontoon.join(PARTIAL);
        let identity = load_identity(&docker)?;
        let state = addresses::complete(
            state_file::load(&docker)?.unwrap_or_default(),
            &known_managers(&docker),
        )?;
        let copy_and_rename = || {
            state_file::remove_dir(&partial)?;
            private_dir(&partial)?;
            identity.save_in(&partial).map_err(Error::system)?;
            copy_if_present(&docker.join(MANAGERS), &partial.join(MANAGERS))?;
            state_file::save(&partial, &state)?;
            if identity.is_manager() {
                manager_log::to_pontoon(&docker, &partial)?;
            }
            rename(&docker, &self.docker.join(MOVED_AWAY))
        };
        copy_and_rename().inspect_err(|_| drop(state_file::remove_dir(&partial)))
    }

    /// Moves the node back to Docker with its renewed certificate. Both engines must be stopped.
    pub fn undo(&self) -> Result<()> {
        let moved_away = self.docker.join(MOVED_AWAY);
        let pontoon = self.pontoon.join(SWARM);
        let partial = self.pontoon.join(PARTIAL);
        if !self.is_moved() {
            return state_file::remove_dir(&partial);
        }
        if is_member(&pontoon) {
            let identity = load_identity(&pontoon)?;
            identity.save_in(&moved_away).map_err(Error::system)?;
            copy_if_present(&pontoon.join(MANAGERS), &moved_away.join(MANAGERS))?;
            manager_log::to_docker(&identity, &moved_away)?;
            state_file::remove_dir(&partial)?;
            rename(&pontoon, &partial)?;
        }
        rename(&moved_away, &self.docker.join(SWARM))?;
        state_file::remove_dir(&partial)
    }
}
