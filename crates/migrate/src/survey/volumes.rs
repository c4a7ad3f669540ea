//! Decides whether volumes are renamed or stay in their folder, and checks them.

use std::path::{Path, PathBuf};

use anyhow::{Result, anyhow, bail};
use engine::offline::{Layer, check_volume};

use super::findings::{Survey, mount_points};
use super::space::BLOCK;
use crate::folders::{exists, is_empty, is_same_file, is_same_mount};
use crate::inventory::{Inventory, Kind, Volume};
use crate::roots::Roots;

/// Whether renaming the volumes would take one from its disk, or from the path that `fstab` or a
/// link knows it by.
pub fn must_stay(roots: &Roots, inventory: &Inventory) -> Result<bool> {
    let dir = roots.dockers_volumes();
    let mount_points = mount_points()?;
    let is_elsewhere = dir.is_symlink()
        || !is_same_mount(&dir, &roots.docker)
        || !is_same_mount(&dir, &roots.volumes());
    let has_anchored = inventory
        .volumes
        .iter()
        .any(|volume| is_anchored(volume, &dir, &mount_points));
    Ok(is_elsewhere || has_anchored || is_same_file(&dir, &roots.volumes()))
}

/// Whether an administrator has made the volume a link, or has mounted something in it.
fn is_anchored(volume: &Volume, dir: &Path, mount_points: &[PathBuf]) -> bool {
    let folder = dir
        .canonicalize()
        .unwrap_or(dir.to_owned())
        .join(&volume.name);
    let data = folder.join("_data");
    // The engine itself mounts a volume that has options.
    let is_engines = |point: &Path| !volume.options.is_empty() && point.starts_with(&data);
    mount_points
        .iter()
        .any(|point| point.starts_with(&folder) && !is_engines(point))
        || folder.is_symlink()
        || volume.options.is_empty() && data.is_symlink()
}

pub fn check(survey: &mut Survey<'_>) {
    let roots = survey.roots;
    let dockers = roots.dockers_volumes();
    let ours = roots.volumes();
    for volume in survey
        .moving
        .volumes
        .clone()
        .iter()
        .filter(|volume| volume.is_local())
    {
        let folder = dockers.join(&volume.name);
        survey.note(Kind::Volume, &volume.name, check_one(volume, &folder));
        if !volume.labels.is_empty() || !volume.options.is_empty() {
            survey.space.add(&folder, 2 * BLOCK, 2);
        }
    }
    check_none_is_left(survey);
    let plan = &mut survey.plan;
    let is_replaceable =
        is_empty(&ours) && !ours.is_symlink() && is_same_mount(&ours, &roots.pontoon);
    let shown = dockers.display();
    if !roots.shares_volumes {
        plan.then.push(format!(
            "{shown} shows the volumes read-only: let scripts that write there use {}/",
            survey.request.data_root.join("volumes").display()
        ));
    } else if is_replaceable || is_same_file(&ours, &dockers) {
        plan.then.push(format!(
            "the volumes stay on their disks, in {shown}/: {} is a link to them",
            ours.display()
        ));
    } else {
        plan.first.push(format!(
            "the volumes stay on their disks, so {} has to become a link to them: move its contents into {shown}, remove it, and restart Docker",
            ours.display()
        ));
    }
    if roots.is_inside_docker() {
        plan.then.push(format!(
            "do not delete {}: Pontoon's data is inside it. A purge of the package docker.io is kept from emptying it",
            roots.docker.display()
        ));
    }
}

fn check_one(volume: &Volume, folder: &Path) -> Result<()> {
    if !exists(&folder.join("_data")) {
        bail!(
            "has no directory {}/_data: mount its disk, or remove it",
            folder.display()
        );
    }
    let checked = check_volume(&volume.name, &volume.options);
    checked.map_err(|error| {
        anyhow!("has a setting that cannot move ({error}): copy its data into another volume")
    })
}

/// An engine sees all volumes of a folder that both engines share.
fn check_none_is_left(survey: &mut Survey<'_>) {
    for volume in survey
        .current
        .source
        .volumes
        .iter()
        .filter(|volume| volume.is_local())
    {
        if survey.roots.shares_volumes && survey.moving.volume(&volume.name).is_none() {
            survey.plan.first.push(format!(
                "volume {} cannot stay behind, because both engines use one directory of volumes: save its data, and remove it",
                volume.name
            ));
        }
    }
}

pub fn check_return(survey: &mut Survey<'_>) {
    check_none_is_left(survey);
    let roots = survey.roots;
    let path = roots.docker.join("volumes");
    let is_ours = path.is_symlink() || engine::dockers_view::is_view(&path);
    if path != roots.dockers_volumes() && !is_ours && !is_empty(&path) {
        survey.plan.first.push(format!(
            "{} has taken the place of Pontoon's volumes: move it away",
            path.display()
        ));
    }
    if survey
        .moving
        .volumes
        .iter()
        .any(|volume| !volume.labels.is_empty())
    {
        survey
            .plan
            .then
            .push("Docker shows no labels for volumes that were created under Pontoon".to_owned());
    }
    if is_same_file(&roots.volumes(), &roots.dockers_volumes()) {
        return;
    }
    for volume in survey
        .moving
        .volumes
        .clone()
        .iter()
        .filter(|volume| volume.is_local())
    {
        let result = check_one_return(survey, volume);
        survey.note(Kind::Volume, &volume.name, result);
    }
}

fn check_one_return(survey: &mut Survey<'_>, volume: &Volume) -> Result<()> {
    let ours = survey.roots.volumes();
    let dockers = survey.roots.dockers_volumes();
    let folder = ours.join(&volume.name);
    if is_anchored(volume, &ours, &survey.mount_points) {
        bail!(
            "has a link or a mount point in {}: take it away, and put it back under Docker",
            folder.display()
        );
    }
    if volume.options.is_empty() && exists(&folder) && !is_same_mount(&ours, &dockers) {
        let found = Layer::examine(&folder)
            .map_err(|error| anyhow!("cannot be read ({error}): repair it"))?;
        survey.space.add_copy(&dockers, &found);
    }
    Ok(())
}
