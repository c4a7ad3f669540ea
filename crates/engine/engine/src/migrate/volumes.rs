//! Moves volumes. Both engines keep the data in `volumes/<name>/_data`, and describe it differently.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use disk::Survives;
use docker_data::Volume;
use engine_types::Result;

use super::folders::{exists, transfer};
use crate::error::Doing;
use crate::volume::store::{DRIVER, LABELS, OPTIONS};

/// The local volumes in one of our folders `volumes`.
pub fn names(dir: &Path) -> BTreeSet<String> {
    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
    let volumes = entries.filter(|entry| exists(&entry.path().join("_data")));
    let names = volumes.filter_map(|entry| entry.file_name().into_string().ok());
    names.filter(|name| !name.starts_with('.')).collect()
}

fn write(path: &Path, bytes: &[u8]) -> Result<()> {
    disk::replace_file(path, bytes, 0o600, Survives::PowerCut)
        .doing(format!("write {}", path.display()))
}

/// Takes over a volume from Docker. A plugin keeps its volumes' data, so only their description moves.
pub fn take(volume: &Volume, dockers: &Path, ours: &Path) -> Result<()> {
    let is_local = volume.driver.is_empty();
    let folder = if is_local { dockers } else { ours };
    disk::create_dirs(folder, 0o701).doing(format!("create {}", folder.display()))?;
    for (map, file) in [(&volume.labels, LABELS), (&volume.options, OPTIONS)] {
        if let Some(map) = map.as_ref().filter(|map| !map.is_empty()) {
            write(
                &folder.join(file),
                &serde_json::to_vec(map).doing("describe a volume")?,
            )?;
        }
    }
    if is_local {
        return transfer(dockers, ours);
    }
    write(&folder.join(DRIVER), volume.driver.as_bytes())
}

pub fn give_back(ours: &Path, dockers: &Path) -> Result<()> {
    if let Ok(json) = std::fs::read(ours.join(OPTIONS)) {
        let what = format!("convert the options of {}", ours.display());
        let options: BTreeMap<String, String> = serde_json::from_slice(&json).doing(&what)?;
        let converted = Volume::OPTIONS
            .map(|(option, key)| (key, options.get(option).cloned().unwrap_or_default()));
        write(
            &ours.join("opts.json"),
            &serde_json::to_vec(&BTreeMap::from(converted)).doing(what)?,
        )?;
    }
    transfer(ours, dockers)
}
