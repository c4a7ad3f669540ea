//! Managed plugins, from their records. Pontoon's records have the same form.

use std::path::{Path, PathBuf};

use engine_types::Result;
use serde_json::Value;

use super::files;

pub struct Plugin {
    pub id: String,
    pub dir: PathBuf,
    pub name: String,
    pub is_enabled: bool,
    /// Such as `docker.volumedriver/1.0`.
    pub types: Vec<String>,
    /// A service of a swarm has installed it.
    pub is_of_service: bool,
    /// The host's paths that it mounts.
    pub mounts: Vec<PathBuf>,
    /// The SHA-256 hashes of its configuration and layers.
    pub blobs: Vec<String>,
}

/// The plugins in an engine's folder `plugins`.
pub fn plugins(dir: &Path) -> Result<Vec<Plugin>> {
    let mut found = Vec::new();
    for (id, dir) in files::entries(dir)? {
        if !is_hash(&id) {
            continue;
        }
        // dockerd skips a folder whose record is missing or damaged.
        let bytes = files::read(&dir.join("config.json"))?.unwrap_or_default();
        let record: Value = serde_json::from_slice(&bytes).unwrap_or_default();
        let shown = &record["plugin"];
        let Some(name) = shown["Name"].as_str() else {
            continue;
        };
        let digests = list(&record["Blobsums"]).chain([&record["Config"]]);
        let hashes = digests.filter_map(|digest| digest.as_str()?.strip_prefix("sha256:"));
        let blobs = hashes.filter(|hash| is_hash(hash));
        let types = list(&shown["Config"]["Interface"]["Types"]).filter_map(Value::as_str);
        let mounts = list(&shown["Config"]["Mounts"]);
        let sources = mounts.filter_map(|mount| mount["Source"].as_str());
        found.push(Plugin {
            name: name.to_owned(),
            is_enabled: shown["Enabled"] == true,
            types: types.map(str::to_owned).collect(),
            is_of_service: record["SwarmServiceID"]
                .as_str()
                .is_some_and(|id| !id.is_empty()),
            mounts: sources.map(PathBuf::from).collect(),
            blobs: blobs.map(str::to_owned).collect(),
            id,
            dir,
        });
    }
    Ok(found)
}

fn list(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

fn is_hash(text: &str) -> bool {
    text.len() == 64 && text.bytes().all(|c| c.is_ascii_hexdigit())
}
