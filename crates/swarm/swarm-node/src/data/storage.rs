//! Finds out what is behind the name of a volume, or the path of a bind mount.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use engine::Engine;
use engine_types::{Error, Result};
use futures_util::future::join_all;
use swarm::homes::{Finding, Place, is_shared_file_system, is_without_data};
use tokio::time::timeout;

use super::blocking::blocking;

/// A file server or a plugin may not answer.
const DEADLINE: Duration = Duration::from_secs(2);
const TMPFS_MAGIC: i128 = 0x0102_1994;

#[derive(Debug, PartialEq)]
pub enum Storage {
    /// No volume has this name.
    Missing,
    /// The data is not this node's, or it is a socket, a device or a system folder in memory.
    Share,
    /// A volume in the data root.
    Volume(PathBuf),
    /// A path of the host, which need not exist. A volume may be bound to it.
    Folder(PathBuf),
    /// A volume on a disk of its own.
    Device,
    /// A volume of a plugin that calls its scope local, as many do whose data is on a server.
    Plugin,
}

pub async fn within_deadline<T>(work: impl Future<Output = Result<T>>) -> Result<T> {
    let result = timeout(DEADLINE, work).await;
    result.map_err(|_| Error::unavailable("the storage does not answer"))?
}

/// Fails if the data would only seem to be missing or empty, because its disk is.
pub async fn locate(engine: &Engine, name: &str) -> Result<Storage> {
    if name.starts_with('/') {
        return locate_folder(engine, name).await;
    }
    let Some(volume) = engine.recorded_volume(name).await? else {
        return Ok(Storage::Missing);
    };
    if volume.driver != "local" {
        let is_global = volume.scope == "global";
        return Ok(if is_global {
            Storage::Share
        } else {
            Storage::Plugin
        });
    }
    let options = volume.options.unwrap_or_default();
    if options.is_empty() {
        return Ok(Storage::Volume(volume.mountpoint.into()));
    }
    locate_by_options(engine, &options).await
}

/// Tells what a local volume with these options mounts.
pub async fn locate_by_options(
    engine: &Engine,
    options: &BTreeMap<String, String>,
) -> Result<Storage> {
    let option = |name: &str| options.get(name).map_or("", String::as_str);
    let mut words = option("o").split(',');
    if is_shared_file_system(option("type")) || option("type") == "tmpfs" {
        Ok(Storage::Share)
    } else if words.any(|word| matches!(word, "bind" | "rbind")) {
        locate_folder(engine, option("device")).await
    } else {
        Ok(Storage::Device)
    }
}

async fn locate_folder(engine: &Engine, path: &str) -> Result<Storage> {
    let is_system = is_without_data(path);
    let path = PathBuf::from(path);
    if is_on_share(&path).await? {
        return Ok(Storage::Share);
    }
    engine.check_disk(&path).await?;
    blocking(move || {
        let is_special = path
            .metadata()
            .is_ok_and(|own| !own.is_dir() && !own.is_file());
        Ok(if is_special || is_system && is_in_memory(&path) {
            Storage::Share
        } else {
            Storage::Folder(path)
        })
    })
    .await
}

/// Whether a path leads to a tmpfs in a system folder, or to one of the kernel's file systems, which have no blocks.
fn is_in_memory(path: &Path) -> bool {
    let real = disk::resolve(path);
    let is_memory = |system: rustix::fs::StatFs| {
        system.f_blocks == 0 || i128::from(system.f_type) == TMPFS_MAGIC
    };
    is_without_data(&real.to_string_lossy()) && rustix::fs::statfs(&real).is_ok_and(is_memory)
}

pub async fn is_on_share(path: &Path) -> Result<bool> {
    let path = path.to_owned();
    blocking(move || {
        let mounts = disk::mounts("/proc/self")?;
        let is_on_one = |path: &Path| {
            let mount = disk::innermost(&mounts, path);
            mount.is_some_and(|mount| is_shared_file_system(&mount.file_system))
        };
        // Following the links of a path on a share would wait for its server.
        Ok(is_on_one(&path) || is_on_one(&disk::resolve(&path)))
    })
    .await
}

pub async fn is_vacant(path: &Path) -> Result<bool> {
    let path = path.to_owned();
    blocking(move || tree_copy::is_vacant(&path)).await
}

/// Fails if a link leads `inner` out of the folder `outer`, so that a copy of that folder would lack its data.
pub async fn check_inside(inner: PathBuf, outer: PathBuf) -> Result<()> {
    blocking(move || {
        let real = disk::resolve(&inner);
        if real.starts_with(disk::resolve(&outer)) {
            return Ok(());
        }
        Err(std::io::Error::other(format!(
            "{} leads to {}, outside the directory that moves: mount it by that path",
            inner.display(),
            real.components().as_path().display()
        )))
    })
    .await
}

/// Returns numbers that change when another folder takes the place of this one.
pub async fn identity(path: &Path) -> Result<(u64, u64)> {
    let path = path.to_owned();
    blocking(move || path.metadata().map(|own| (own.dev(), own.ino()))).await
}

/// Answers a manager. It leaves out the places that cannot be examined in time.
pub async fn examine(
    engine: &Engine,
    places: Vec<Place>,
    wants_digests: bool,
) -> BTreeMap<Place, Finding> {
    let findings = places.into_iter().map(async |place| {
        let finding = within_deadline(find(engine, &place, wants_digests)).await;
        Some((place, finding.ok()?))
    });
    join_all(findings).await.into_iter().flatten().collect()
}

async fn find(engine: &Engine, place: &Place, wants_digest: bool) -> Result<Finding> {
    let path = match locate(engine, place.name()).await? {
        Storage::Missing => return Ok(Finding::Missing),
        Storage::Share => return Ok(Finding::Share),
        Storage::Device => return Ok(Finding::Device),
        Storage::Plugin => return Ok(Finding::Plugin),
        Storage::Volume(path) | Storage::Folder(path) => path,
    };
    if is_vacant(&path).await? {
        return Ok(Finding::Empty);
    }
    if !wants_digest {
        return Ok(Finding::Data { digest: None });
    }
    // Without a digest, the copy only counts as different from all others.
    let digest = timeout(DEADLINE / 2, blocking(move || tree_copy::digest(&path))).await;
    let digest = digest.ok().and_then(Result::ok).flatten();
    Ok(Finding::Data { digest })
}
