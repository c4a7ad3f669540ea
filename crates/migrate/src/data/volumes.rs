//! Moves volumes. Both engines keep the data in `volumes/<name>/_data`, and describe it differently.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use anyhow::{Context as _, Result};
use engine::offline::{
    VOLUME_DRIVER, VOLUME_LABELS, VOLUME_OPTIONS, check_volume_name, forget_volume, remove_dir,
    volume_folder,
};

use crate::docker;
use crate::folders::{
    create_dir, exists, finish_transfers, is_same_file, is_same_mount, remove_link, rename,
    symlink, transfer, write,
};
use crate::inventory::{Inventory, Key, Kind, Volume};
use crate::request::progress;
use crate::roots::Roots;

pub fn to_pontoon(roots: &Roots, moving: &Inventory) -> Result<()> {
    let dockers = roots.dockers_volumes();
    let ours = roots.volumes();
    if !roots.shares_volumes {
        create_dir(&ours, 0o701)?;
        finish_transfers(&dockers, &ours)?;
    } else if !is_same_file(&dockers, &ours) {
        if exists(&ours) {
            std::fs::remove_dir(&ours)
                .with_context(|| format!("cannot replace {}", ours.display()))?;
        }
        symlink(&dockers.canonicalize()?, &ours)?;
    }
    for (number, volume) in (1..).zip(&moving.volumes) {
        let name = &volume.name;
        progress(format_args!(
            "volume {number}/{} {name}",
            moving.volumes.len()
        ));
        if volume.is_local() && !roots.shares_volumes && exists(&dockers.join(name)) {
            transfer(&dockers.join(name), &ours.join(name))?;
        }
        // Pontoon asks the plugins for volumes with longer names.
        if check_volume_name(name).is_ok() {
            write_metadata(volume, &ours.join(volume_folder(name)))?;
        }
    }
    // The daemon shows its own volumes there.
    let path = roots.docker.join("volumes");
    if dockers == path && !roots.shares_volumes && is_same_mount(&path, &roots.docker) {
        rename(&path, &roots.aside().join("volumes"))?;
    }
    Ok(())
}

fn write_metadata(volume: &Volume, folder: &Path) -> Result<()> {
    create_dir(folder, 0o701)?;
    for (map, file) in [
        (&volume.labels, VOLUME_LABELS),
        (&volume.options, VOLUME_OPTIONS),
    ] {
        if !map.is_empty() {
            write(&folder.join(file), &serde_json::to_vec(map)?)?;
        }
    }
    if volume.is_local() {
        return Ok(());
    }
    write(&folder.join(VOLUME_DRIVER), volume.driver.as_bytes())
}

/// Gives Docker all volumes but those that are `staying`, also ones that no inventory has seen.
pub fn to_docker(roots: &Roots, staying: &BTreeSet<Key>) -> Result<()> {
    let dockers = roots.docker.join("volumes");
    let ours = roots.volumes();
    if roots.dockers_volumes() != dockers {
        // Up to release 0.6.0, a link was in its place.
        remove_link(&dockers)?;
        rename(&roots.dockers_volumes(), &dockers)?;
    }
    finish_transfers(&dockers, &ours)?;
    let mut volumes = crate::stored::pontoons_volumes(roots)?;
    volumes.retain(|volume| !staying.contains(&Kind::Volume.key(&volume.name)));
    for (number, volume) in (1..).zip(&volumes) {
        progress(format_args!(
            "volume {number}/{} {}",
            volumes.len(),
            volume.name
        ));
        forget_volume(&roots.pontoon, &volume.name)?;
        let folder = ours.join(volume_folder(&volume.name));
        if !volume.is_local() {
            // The plugin has the data. Docker would take the description for a local volume.
            remove_dir(&folder);
            continue;
        }
        if !volume.options.is_empty() && !exists(&folder.join("opts.json")) {
            let value = |option| volume.options.get(option).cloned().unwrap_or_default();
            let options =
                BTreeMap::from(docker::Volume::OPTIONS.map(|(option, key)| (key, value(option))));
            write(&folder.join("opts.json"), &serde_json::to_vec(&options)?)?;
        }
        if !is_same_file(&ours, &dockers) {
            transfer(&folder, &dockers.join(&volume.name))?;
        }
    }
    if roots.shares_volumes {
        remove_link(&ours)?;
    }
    Ok(())
}
