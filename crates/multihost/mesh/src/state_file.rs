//! `mesh.json`: this host's id and key, and what it knows of the others. What other hosts have been
//! told must not be forgotten here, so the file is on the disk before anybody hears of a change.

use std::path::Path;

use anyhow::{Context as _, Result};
use disk::{Survives, json};
use serde::{Deserialize, Serialize};

use crate::address::HostId;
use crate::records::Records;
use crate::secret::HostKey;

#[derive(Clone, Serialize, Deserialize)]
pub struct Identity {
    pub id: HostId,
    /// Hosts of protocol 1 have none.
    #[serde(default = "new_key")]
    pub private_key: HostKey,
    pub records: Records,
}

fn new_key() -> HostKey {
    HostKey::from(rand::random::<[u8; 32]>())
}

impl json::Record for Identity {
    const FORMAT: u32 = 1;
}

impl Identity {
    pub fn generate() -> Self {
        Self {
            id: HostId(rand::random()),
            private_key: new_key(),
            records: Records::default(),
        }
    }
}

/// `None` if there is no file.
pub fn load(dir: &Path) -> Result<Option<Identity>> {
    let path = dir.join("mesh.json");
    json::load(&path).with_context(|| format!("cannot read {}", path.display()))
}

pub fn save(dir: &Path, identity: &Identity) -> Result<()> {
    let path = dir.join("mesh.json");
    let saved = json::save(&path, identity, Survives::PowerCut);
    saved.with_context(|| format!("cannot write {}", path.display()))
}

/// `access.json`: whether other hosts may read this one's flows and policies, unless the user says.
#[derive(Serialize, Deserialize)]
struct Access {
    is_open: bool,
}

impl json::Record for Access {
    const FORMAT: u32 = 1;
}

/// Hosts showed nothing to each other before protocol 3, and an upgrade from there does not change that.
pub fn is_open_by_default(dir: &Path, known: Option<&Identity>) -> Result<bool> {
    let path = dir.join("access.json");
    let stored: Option<Access> =
        json::load(&path).with_context(|| format!("cannot read {}", path.display()))?;
    if let Some(access) = stored {
        return Ok(access.is_open);
    }
    let own = known.and_then(|identity| identity.records.hosts.get(&identity.id));
    if own.is_none_or(|host| host.tunnel.is_some()) {
        return Ok(true);
    }
    if let Err(error) = json::save(&path, &Access { is_open: false }, Survives::PowerCut) {
        // The daemon has to start on a full disk, so that users can make room.
        tracing::warn!(
            "cannot write {}: {error}: set manager-access to false, or a later start shows this host's flows to the mesh",
            path.display()
        );
    }
    Ok(false)
}
