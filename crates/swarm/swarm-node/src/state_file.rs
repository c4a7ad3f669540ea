//! `docker-state.json`: this node's addresses in the swarm and the options of `docker swarm init`, in Docker's format.

use std::path::{Path, PathBuf};

use engine_types::{Error, Result};
use serde::{Deserialize, Serialize};

use crate::addresses::{Addresses, Followed};

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct StateFile {
    pub local_addr: String,
    pub remote_addr: String,
    pub listen_addr: String,
    pub advertise_addr: String,
    pub data_path_addr: String,
    /// See `Addresses::dynamic`. Docker's file does not have it.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub dynamic_addr: bool,
    /// Docker's file does not have it.
    pub interfaces: Followed,
    pub default_address_pool: Option<Vec<String>>,
    pub subnet_size: u32,
    pub data_path_port: u32,
    pub join_in_progress: bool,
}

impl disk::json::Record for StateFile {
    const FORMAT: u32 = 1;
}

impl StateFile {
    pub(crate) fn with_addresses(self, addresses: &Addresses, interfaces: Followed) -> Self {
        Self {
            local_addr: addresses.local.to_string(),
            listen_addr: addresses.listen.to_string(),
            advertise_addr: addresses.advertise.to_string(),
            data_path_addr: addresses.data_path.to_string(),
            dynamic_addr: addresses.dynamic,
            interfaces,
            ..self
        }
    }

    /// `None` if one of the addresses is missing or invalid.
    pub(crate) fn addresses(&self) -> Option<Addresses> {
        Some(Addresses {
            listen: self.listen_addr.parse().ok()?,
            advertise: self.advertise_addr.parse().ok()?,
            data_path: self.data_path_addr.parse().ok()?,
            local: self.local_addr.parse().ok()?,
            dynamic: self.dynamic_addr,
        })
    }
}

pub fn path(dir: &Path) -> PathBuf {
    dir.join("docker-state.json")
}

pub fn load(dir: &Path) -> Result<Option<StateFile>> {
    let path = path(dir);
    disk::json::load(&path).map_err(|e| Error::system(format!("{}: {e}", path.display())))
}

pub fn save(dir: &Path, state: &StateFile) -> Result<()> {
    let path = path(dir);
    disk::json::save(&path, state, disk::Survives::PowerCut)
        .map_err(|e| Error::system(format!("cannot write {}: {e}", path.display())))
}

/// Removes the directory of this node's swarm state if it exists.
pub fn remove_dir(dir: &Path) -> Result<()> {
    match disk::remove_dir_all(dir).and_then(|()| disk::sync_parent(dir)) {
        Err(e) if e.kind() != std::io::ErrorKind::NotFound => Err(Error::system(format!(
            "cannot remove the swarm state in {}: {e}",
            dir.display()
        ))),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn state_file_has_dockers_field_names() {
        let dir = tempfile::tempdir().unwrap();
        let state = StateFile {
            remote_addr: "10.0.0.1:2377".into(),
            data_path_port: 4789,
            ..Default::default()
        };
        save(dir.path(), &state).unwrap();
        assert_eq!(load(dir.path()).unwrap(), Some(state));
        let text = std::fs::read_to_string(dir.path().join("docker-state.json")).unwrap();
        assert!(text.contains("\"RemoteAddr\":\"10.0.0.1:2377\""), "{text}");
        std::fs::write(dir.path().join("docker-state.json"), "{").unwrap();
        assert!(load(dir.path()).is_err());
    }
}
