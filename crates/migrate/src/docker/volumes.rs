//! Volumes: a folder for each local one, and a database with the labels and drivers of all.

use std::collections::BTreeMap;
use std::path::Path;

use engine_types::Result;
use serde::Deserialize;

use super::bolt::Bucket;
use super::files;

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Volume {
    /// Empty for `local`.
    pub driver: String,
    pub labels: Option<BTreeMap<String, String>>,
    pub options: Option<BTreeMap<String, String>>,
}

/// The volumes in the folder `volumes`, by name.
pub fn volumes(dir: &Path) -> Result<BTreeMap<String, Volume>> {
    let file = dir.join("metadata.db");
    let mut recorded = BTreeMap::new();
    for (name, json) in Bucket::read(&file, &["volumes"])?.values {
        let volume: Volume = serde_json::from_slice(&json).map_err(|e| files::failed(&file, e))?;
        recorded.insert(name, volume);
    }
    let mut found = BTreeMap::new();
    for (name, folder) in files::entries(dir)? {
        if name.starts_with('.') || !files::exists(&folder.join("_data"))? {
            continue;
        }
        let mut volume = recorded.remove(&name).unwrap_or_default();
        volume.driver.clear();
        // This file decides what is mounted, also for a folder that a user has copied here.
        let options: serde_json::Value =
            files::json(&folder.join("opts.json"))?.unwrap_or_default();
        for (option, key) in Volume::OPTIONS {
            let all = volume.options.get_or_insert_default();
            match options[key].as_str().filter(|value| !value.is_empty()) {
                Some(value) => all.insert(option.into(), value.into()),
                None => all.remove(option),
            };
        }
        // A bind needs no type, but the option has to be there.
        if let Some(all) = volume
            .options
            .as_mut()
            .filter(|all| all.contains_key("device"))
        {
            all.entry("type".into()).or_default();
        }
        found.insert(name, volume);
    }
    recorded.retain(|name, volume| !matches!(&*volume.driver, "" | "local") && !name.contains('/'));
    found.extend(recorded);
    Ok(found)
}

impl Volume {
    /// The options of the driver `local`, and their keys in `opts.json`.
    pub const OPTIONS: [(&str, &str); 3] = [
        ("type", "MountType"),
        ("o", "MountOpts"),
        ("device", "MountDevice"),
    ];
}
