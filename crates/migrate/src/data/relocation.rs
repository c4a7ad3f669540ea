//! Puts Pontoon's data root on Docker's disk, and protects it there.

use std::path::{Path, PathBuf};

use anyhow::Result;

use crate::folders::{
    create_dir, exists, finish_transfer, is_empty, is_same_mount, remove_link, symlink, transfer,
};
use crate::inventory::Side;
use crate::request::Request;
use crate::roots::Roots;

/// The package `docker.io` copies this script into Docker's root when it is removed, and runs it
/// when it is purged. The script empties the root.
const PURGE_SCRIPT: &str = "nuke-graph-directory.sh";

/// A place on Docker's disk, if the default data root is on another one and holds nothing yet.
pub fn better_place(request: &Request, roots: &Roots) -> Option<PathBuf> {
    let pontoon = &roots.pontoon;
    let is_unused = |root: &Path| {
        ["containers", "layers", "volumes", "swarm"]
            .iter()
            .all(|name| is_empty(&root.join(name)))
    };
    let is_plain = !pontoon.is_symlink() && is_same_mount(pontoon, pontoon.parent()?);
    let may_move =
        request.to == Side::Pontoon && request.may_relocate && is_plain && is_unused(pontoon);
    if !may_move || is_same_mount(&roots.docker, pontoon) {
        return None;
    }
    // An interrupted attempt has left the data root there, without the link.
    let is_ours = |place: &Path| {
        !exists(pontoon) && engine::offline::database(place).exists() && is_unused(place)
    };
    let docker = roots.docker.canonicalize().ok()?;
    let mut places = [docker.with_file_name("pontoon"), docker.join("pontoon")].into_iter();
    places.find(|place| is_same_mount(&docker, place) && (is_empty(place) || is_ours(place)))
}

pub fn relocate(data_root: &Path, place: &Path) -> Result<()> {
    finish_transfer(data_root, place)?;
    if exists(data_root) {
        crate::units::stop_pontoon()?;
        // An empty folder may be in the way.
        let _ = std::fs::remove_dir(place);
        transfer(data_root, place)?;
    }
    create_dir(place, 0o710)?;
    symlink(place, data_root)
}

/// Takes the script's name with a dangling link, through which `cp` does not write.
pub fn guard_against_purge(roots: &Roots) -> Result<()> {
    let script = roots.docker.join(PURGE_SCRIPT);
    if !roots.is_inside_docker() || script.is_symlink() {
        return Ok(());
    }
    disk::remove_file(&script, disk::Survives::PowerCut)?;
    symlink(Path::new("disabled/because-pontoon-has-data-here"), &script)
}

pub fn allow_purge(roots: &Roots) -> Result<()> {
    remove_link(&roots.docker.join(PURGE_SCRIPT))
}

/// Protects a data root that release 0f95895 has put inside Docker's usual one.
pub fn guard_earlier_move(data_root: &Path) -> Result<()> {
    let roots = Roots {
        docker: "/var/lib/docker".into(),
        pontoon: data_root.to_owned(),
        ..Roots::default()
    };
    guard_against_purge(&roots)
}
