//! `tunnel.json`: this node's private key. Autolock does not cover it, so that the containers of a
//! locked manager stay connected.

use std::path::Path;

use engine_types::{Error, Result};
use serde::{Deserialize, Serialize};
use tunnel::HostKey;

const NAME: &str = "tunnel.json";

#[derive(Serialize, Deserialize)]
pub struct KeyFile {
    /// The id of the node that owns the key.
    pub node: String,
    pub key: HostKey,
}

impl disk::json::Record for KeyFile {
    const FORMAT: u32 = 1;
}

impl KeyFile {
    pub fn load(dir: &Path) -> Result<Option<Self>> {
        let path = dir.join(NAME);
        disk::json::load(&path).map_err(|e| {
            Error::system(format!(
                "{}: {e}: remove the file to get a new key",
                path.display()
            ))
        })
    }

    pub fn load_or_create(dir: &Path, node: &str) -> Result<Self> {
        if let Some(stored) = Self::load(dir)?.filter(|stored| stored.node == node) {
            return Ok(stored);
        }
        let new = Self {
            node: node.to_owned(),
            key: HostKey::generate().map_err(Error::system)?,
        };
        new.save(dir)?;
        Ok(new)
    }

    fn save(&self, dir: &Path) -> Result<()> {
        let path = dir.join(NAME);
        disk::json::save(&path, self, disk::Survives::PowerCut)
            .map_err(|e| Error::system(format!("cannot write {}: {e}", path.display())))
    }
}
