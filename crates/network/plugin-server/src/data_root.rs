//! The layout of the plugin's data root, and the migration to it.
//!
//! | layout | `host/id.json` | networks | endpoints |
//! |---|---|---|---|
//! | 1, up to release 0.6.0 | a string | `networks/` | `endpoints/` in the exec root |
//! | 2 | a record | the controller's store | the controller's store |
//!
//! Replacing `host/id.json` commits the migration. Until then the former files are complete and unchanged, so that either
//! release can start after an interruption. From then on, 0.6.0 cannot read that file, and refuses to start.

use std::io::ErrorKind;
use std::path::Path;

use disk::Survives;
use disk::json::{self, Record};
use engine_types::{Error, Result};
use serde::{Deserialize, Serialize};

use super::object_dir::{failed, record_files};

/// Directory of the controller's store.
pub(super) const CONTROLLER: &str = "controller";

#[derive(Serialize, Deserialize)]
struct Host {
    id: String,
}

impl Record for Host {
    const FORMAT: u32 = 2;
}

/// Brings the data root to the present layout. Returns the host's id, which is created once.
pub(super) fn open(data: &Path, run: &Path) -> Result<String> {
    let file = data.join("host/id.json");
    let networks = data.join("networks");
    let endpoints = run.join("endpoints");
    let stored = match std::fs::read(&file) {
        Err(error) if error.kind() == ErrorKind::NotFound => None,
        read => Some(read.map_err(|e| failed("read", &file, e))?),
    };
    let migrate = |id: String| {
        if networks.exists() {
            import(&data.join(CONTROLLER), &networks, &endpoints)?;
        }
        let host = Host { id };
        disk::create_dirs(&data.join("host"), 0o700)
            .and_then(|()| json::save(&file, &host, Survives::PowerCut))
            .map_err(|e| failed("write", &file, e))?;
        Ok::<_, Error>(host)
    };
    let host = match stored {
        None => migrate(engine_types::id::random()?)?,
        Some(text) => match serde_json::from_slice::<String>(&text) {
            Ok(id) => migrate(id)?,
            Err(_) => json::decode(&text).map_err(|e| failed("read", &file, e.into()))?,
        },
    };
    remove(&networks)?;
    remove(&endpoints)?;
    Ok(host.id)
}

/// Fills a new store. One from an interrupted attempt is out of date if the former release has run since.
fn import(store: &Path, networks: &Path, endpoints: &Path) -> Result<()> {
    let networks = read_all(networks)?;
    let endpoints = read_all(endpoints)?;
    remove(store)?;
    cnm::import::host_sides(store, networks, endpoints)
}

/// Fails if a file cannot be read: without its record, the links of running containers would be removed.
fn read_all<T: Record>(dir: &Path) -> Result<Vec<T>> {
    let mut all = Vec::new();
    if !dir.exists() {
        return Ok(all);
    }
    for path in record_files(dir)? {
        let record = json::load(&path).map_err(|error| {
            Error::system(format!(
                "cannot read {}: {error}; remove this file to start without its network or endpoint",
                path.display()
            ))
        });
        all.extend(record?);
    }
    Ok(all)
}

fn remove(dir: &Path) -> Result<()> {
    if !dir.exists() {
        return Ok(());
    }
    disk::remove_dir_all(dir).map_err(|e| failed("remove", dir, e))
}
