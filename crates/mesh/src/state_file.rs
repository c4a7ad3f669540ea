//! `mesh.json`: this host's id, and what it knows of the others. What other hosts have been told must not be forgotten here, so the
//! file is on the disk before anybody hears of a change.

use std::path::Path;

use anyhow::{Context as _, Result};
use serde::{Deserialize, Serialize};

use crate::host_id::HostId;
use crate::records::Records;

#[derive(Serialize, Deserialize)]
struct Contents<R> {
    id: HostId,
    records: R,
}

/// `None` if there is no file.
pub fn load(dir: &Path) -> Result<Option<(HostId, Records)>> {
    let path = dir.join("mesh.json");
    let read = || -> Result<Option<(HostId, Records)>> {
        let bytes = match std::fs::read(&path) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
            read => read?,
        };
        let contents: Contents<Records> = serde_json::from_slice(&bytes)?;
        Ok(Some((contents.id, contents.records)))
    };
    read().with_context(|| format!("cannot read {}", path.display()))
}

pub fn save(dir: &Path, id: HostId, records: &Records) -> Result<()> {
    let path = dir.join("mesh.json");
    let write = || -> Result<()> {
        let bytes = serde_json::to_vec(&Contents { id, records })?;
        store::replace_file(&path, &bytes, 0o600, store::Survives::PowerCut)?;
        Ok(())
    };
    write().with_context(|| format!("cannot write {}", path.display()))
}
