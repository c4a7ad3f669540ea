//! Remembers the storage that containers have used, so that none starts on an empty stand-in for it.
//!
//! ```text
//! used/disks/<mount point>/disk.json   a bind's source or a volume has been on, or above, the file system that was mounted there
//! used/volumes/<name>                  a container has mounted this named volume
//! ```
//!
//! Each record is a file of its own, which the user removes to give that storage up. These functions may wait for a file server.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use disk::{Mount, Survives};
use engine_types::{Error, Result};
use parking_lot::Mutex;
use rustix::fs::{AtFlags, CWD, StatxFlags, statx};
use serde::{Deserialize, Serialize};

use super::bind_disks::check_mounted;
use super::names::{check, folder_name};
use crate::error::Doing;

/// File systems whose contents are not meant to outlast a boot.
const TEMPORARY_TYPES: [&str; 6] = ["devtmpfs", "hugetlbfs", "nsfs", "overlay", "ramfs", "tmpfs"];
/// Folders that a boot or a timer empties, also if they are on a disk.
const TEMPORARY_FOLDERS: [&str; 4] = ["/dev", "/run", "/tmp", "/var/tmp"];
/// Folders whose mounts hold no data.
const SYSTEM_FOLDERS: [&str; 4] = ["/dev", "/proc", "/run/user", "/sys"];

/// Held while a record is written, because containers with the same storage start side by side.
static WRITING: Mutex<()> = Mutex::new(());
/// Held from the check that a volume exists until its record is written, and while a record is removed.
static VOLUME_RECORDS: Mutex<()> = Mutex::new(());

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct Used {
    /// The volume's plugin had forgotten it, and no mount has shown its data since.
    is_recreated: bool,
    /// The folders that containers have mounted with this disk below them.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    seen_from: BTreeSet<String>,
}

impl disk::json::Record for Used {
    const FORMAT: u32 = 1;
}

#[derive(Clone)]
pub(crate) struct UsedStorage {
    data_root: PathBuf,
}

impl UsedStorage {
    pub fn new(data_root: &Path) -> Self {
        Self {
            data_root: data_root.to_owned(),
        }
    }

    /// Fails if `path` has been on a file system that is not mounted.
    pub fn check_disk(&self, path: &Path) -> Result<()> {
        let real = disk::resolve(path);
        if !self.has_disk_above(&real) {
            return Ok(());
        }
        self.check_above(&real, &mount_of(&real, &host_mounts()?))
    }

    /// Fails if a disk that containers have seen below a folder is not mounted.
    pub fn check_disks_below(&self, folder: &Path) -> Result<()> {
        let real = disk::resolve(folder);
        self.check_below(real.components().as_path(), &host_mounts()?)
    }

    /// Checks the disk of a path that a container is about to use, and remembers it. With `is_recursive`, it does the same for the
    /// disks that are mounted below the path.
    pub fn use_path(&self, path: &Path, is_recursive: bool) -> Result<()> {
        let real = disk::resolve(path);
        check_complete(&real)?;
        let has_submounts = is_recursive && real.is_dir();
        let is_socket_or_device = real.exists() && !real.is_dir() && !real.is_file();
        if is_socket_or_device || !has_submounts && self.needs_no_record(&real) {
            return Ok(());
        }
        self.use_on(&real, has_submounts, &host_mounts()?)
    }

    fn has_disk_above(&self, real: &Path) -> bool {
        let mut points = real.ancestors();
        // If that is unknown, the full check reports why.
        points.any(|point| disk::exists(&self.disk_record(point)).unwrap_or(true))
    }

    /// Whether a path is on the data root's disk, and has never been on another one. This saves reading the host's mounts, which
    /// takes milliseconds with many containers.
    fn needs_no_record(&self, real: &Path) -> bool {
        let mount_id = |path: &Path| {
            let found = statx(CWD, path, AtFlags::empty(), StatxFlags::MNT_ID).ok()?;
            (found.stx_mask & StatxFlags::MNT_ID.bits() != 0).then_some(found.stx_mnt_id)
        };
        let own = mount_id(real);
        own.is_some() && own == mount_id(&self.data_root) && !self.has_disk_above(real)
    }

    fn use_on(&self, real: &Path, is_recursive: bool, mounts: &[Mount]) -> Result<()> {
        let mount = mount_of(real, mounts);
        self.check_above(real, &mount)?;
        if self.is_worth_a_record(&mount) {
            remember(&self.disk_record(&mount.point));
        }
        // Monitors bind the host's root, or a folder above the data root, to see whatever is mounted at the moment.
        let data_root = disk::resolve(&self.data_root);
        if !is_recursive || data_root.join("volumes").starts_with(real) {
            return Ok(());
        }
        let real = real.components().as_path();
        self.check_below(real, mounts)?;
        for below in mounts {
            let is_below = below.point.starts_with(real) && below.point != real;
            if is_below && self.is_worth_a_record(below) {
                remember_below(&self.disk_record(&below.point), real);
            }
        }
        Ok(())
    }

    fn is_worth_a_record(&self, mount: &Mount) -> bool {
        let is_system = SYSTEM_FOLDERS
            .iter()
            .any(|dir| mount.point.starts_with(dir));
        !is_system && !is_temporary_type(mount) && !self.has_data_root(mount)
    }

    /// Looks for a remembered mount point between a path and the mount that has it now.
    fn check_above(&self, real: &Path, mount: &Mount) -> Result<()> {
        // A resolved path may end in a slash, which the error should not show.
        let real = real.components().as_path();
        for point in real.ancestors().take_while(|point| *point != mount.point) {
            let record = self.disk_record(point);
            if load(&record)?.is_some() {
                return Err(missing_disk(real, point, &record));
            }
        }
        Ok(())
    }

    /// Looks for a disk that containers have seen below a folder. Removable media take their mount points along, and so leave no
    /// stand-in.
    fn check_below(&self, real: &Path, mounts: &[Mount]) -> Result<()> {
        let source = real.to_string_lossy();
        let mut points = vec![real.to_owned()];
        while let Some(point) = points.pop() {
            let folder = self.disk_folder(&point);
            if !folder.is_dir() {
                continue;
            }
            let record = self.disk_record(&point);
            let was_seen = load(&record)?.is_some_and(|used| used.seen_from.contains(&*source));
            let has_it = |mounts: &[Mount]| mounts.iter().any(|mount| mount.point == point);
            // Opening the folder brings an automount back.
            if was_seen && !has_it(mounts) && point.read_dir().is_ok() && !has_it(&host_mounts()?) {
                return Err(missing_disk(real, &point, &record));
            }
            let what = format!("read {}", folder.display());
            for entry in std::fs::read_dir(&folder).doing(&what)? {
                points.push(point.join(entry.doing(&what)?.file_name()));
            }
        }
        Ok(())
    }

    /// Fails if the folder of a local volume is on a missing disk, or is missing although a container has used it.
    pub fn check_volume(&self, name: &str, folder: &Path) -> Result<()> {
        self.check_disk(folder)?;
        if !folder.exists() && self.volume(name)?.is_some() {
            return Err(missing_folder(folder));
        }
        Ok(())
    }

    /// Checks the folder of a local volume that a container is about to use, and remembers it.
    pub fn use_volume(&self, name: &str, folder: &Path, is_named: bool) -> Result<()> {
        let real = disk::resolve(folder);
        check_complete(&real)?;
        let mut is_lasting = true;
        // The folder of a volume with a device has the engine's own mount in it, which comes and goes.
        let is_recursive = is_named && folder.ends_with("_data");
        if is_recursive || !self.needs_no_record(&real) {
            let mounts = host_mounts()?;
            let mount = mount_of(&real, &mounts);
            self.use_on(&real, is_recursive, &mounts)?;
            if !real.exists() {
                return Err(missing_folder(&real));
            }
            is_lasting = !is_temporary_type(&mount) || self.has_data_root(&mount);
        }
        if is_named && is_lasting {
            self.remember_volume(name);
        }
        Ok(())
    }

    /// Writes a volume's record unless it exists. A full disk does not stop the container, and the next start tries again.
    fn remember_volume(&self, name: &str) {
        if let Some(record) = self.volume_record(name)
            && !record.exists()
            && let Err(error) = self.save_volume(name, &record)
        {
            tracing::warn!(%error, "failed to remember a container's storage");
        }
    }

    /// Writes nothing for a volume that has been removed. A check that has waited for a file server can end long after its
    /// container, and its record would block the name.
    fn save_volume(&self, name: &str, record: &Path) -> Result<()> {
        let _unchanging = VOLUME_RECORDS.lock();
        let folder = self.data_root.join("volumes").join(folder_name(name));
        if !disk::exists(&folder).doing(format!("look for volume {name}"))? {
            return Ok(());
        }
        save(record, &Used::default())
    }

    /// Decides whether a plugin may create a volume that it does not know. Some plugins forget their volumes when they restart,
    /// and find the data again by the options. The next mount shows whether they did.
    pub fn allow_creation(&self, name: &str, has_options: bool) -> Result<()> {
        let Some((record, _)) = self.volume(name)? else {
            return Ok(());
        };
        if !has_options {
            return Err(lost_by_plugin(name, &record));
        }
        let used = Used {
            is_recreated: true,
            ..Used::default()
        };
        save(&record, &used)
    }

    /// Checks the folder at which a plugin has mounted a volume, and remembers the volume.
    pub fn use_plugins_volume(&self, name: &str, folder: &Path) -> Result<()> {
        if let Some((record, used)) = self.volume(name)?
            && used.is_recreated
        {
            if tree_copy::is_vacant(folder).doing(format!("read {}", folder.display()))? {
                return Err(lost_by_plugin(name, &record));
            }
            return self.save_volume(name, &record);
        }
        self.remember_volume(name);
        Ok(())
    }

    /// Forgets a volume, and the disks that were mounted at or in its folder.
    pub fn forget_volume(&self, name: &str) -> Result<()> {
        let Some(record) = self.volume_record(name) else {
            return Ok(());
        };
        let what = format!("forget volume {name}");
        let folder = disk::resolve(&self.data_root.join("volumes")).join(folder_name(name));
        disk::remove_dir_all(&self.disk_folder(&folder)).doing(&what)?;
        let _unchanging = VOLUME_RECORDS.lock();
        disk::remove_file(&record, Survives::PowerCut).doing(&what)
    }

    /// Whether the records are on this mount or below it, and so cannot be read without it.
    fn has_data_root(&self, mount: &Mount) -> bool {
        disk::resolve(&self.data_root).starts_with(&mount.point)
    }

    fn disk_folder(&self, point: &Path) -> PathBuf {
        let relative = point.strip_prefix("/").unwrap_or(point);
        self.data_root.join("used/disks").join(relative)
    }

    fn disk_record(&self, point: &Path) -> PathBuf {
        self.disk_folder(point).join("disk.json")
    }

    /// Returns `None` for a name that no volume of this host can have.
    fn volume_record(&self, name: &str) -> Option<PathBuf> {
        check(name).ok()?;
        Some(self.data_root.join("used/volumes").join(folder_name(name)))
    }

    fn volume(&self, name: &str) -> Result<Option<(PathBuf, Used)>> {
        let Some(record) = self.volume_record(name) else {
            return Ok(None);
        };
        let used = load(&record)?;
        Ok(used.map(|used| (record, used)))
    }
}

/// Fails if a path is, or lies in, the half-made copy of a move.
fn check_complete(real: &Path) -> Result<()> {
    let mut folders = real.components().as_path().ancestors();
    let Some(folder) = folders.find(|folder| tree_copy::is_incomplete(folder)) else {
        return Ok(());
    };
    Err(Error::conflict(format!(
        "{} is a part of a move that has not finished: repeat the move or, to use it as it is, remove {} in it",
        folder.display(),
        tree_copy::MARKER
    )))
}

/// Fails if a folder that a container has used is missing, unless it was in a place for temporary files.
pub(crate) fn check_used_folder(folder: &Path) -> Result<()> {
    if folder.exists() {
        return Ok(());
    }
    check_mounted(folder)?;
    let real = disk::resolve(folder);
    if is_temporary(&real, &mount_of(&real, &host_mounts()?)) {
        return Ok(());
    }
    Err(missing_folder(&real))
}

fn is_temporary(real: &Path, mount: &Mount) -> bool {
    let is_emptied = |dir: &&str| real.starts_with(dir) && Path::new(dir).starts_with(&mount.point);
    let is_root = mount.point.parent().is_none();
    TEMPORARY_FOLDERS.iter().any(is_emptied) || (is_temporary_type(mount) && !is_root)
}

fn is_temporary_type(mount: &Mount) -> bool {
    TEMPORARY_TYPES.contains(&mount.file_system.as_str())
}

fn host_mounts() -> Result<Vec<Mount>> {
    disk::mounts("/proc/self").doing("read the host's mounts")
}

/// Returns the innermost mount that has a path without links.
fn mount_of(real: &Path, mounts: &[Mount]) -> Mount {
    let innermost = disk::innermost(mounts, real);
    // The table of a process in a chroot lacks its root.
    innermost.cloned().unwrap_or_else(|| mount_at("/", ""))
}

fn mount_at(point: &str, file_system: &str) -> Mount {
    Mount {
        root: "/".into(),
        point: point.into(),
        is_shared: false,
        is_slave: false,
        file_system: file_system.to_owned(),
    }
}

fn load(record: &Path) -> Result<Option<Used>> {
    let what = format!("read {}", record.display());
    let file = disk::found(record.metadata()).doing(&what)?;
    if !file.is_some_and(|file| file.is_file()) {
        return Ok(None);
    }
    disk::json::load(record).doing(&what)
}

fn save(record: &Path, used: &Used) -> Result<()> {
    let what = format!("write {}", record.display());
    let _writing = WRITING.lock();
    if let Some(folder) = record.parent() {
        disk::create_dirs(folder, 0o700).doing(&what)?;
    }
    disk::json::save(record, used, Survives::PowerCut).doing(&what)
}

/// Writes a record unless it exists. A full disk does not stop the container, and the next start tries again.
fn remember(record: &Path) {
    if !record.exists()
        && let Err(error) = save(record, &Used::default())
    {
        tracing::warn!(%error, "failed to remember a container's storage");
    }
}

/// Adds a folder to the record of a disk below it.
fn remember_below(record: &Path, folder: &Path) {
    let added = load(record).and_then(|used| {
        let mut used = used.unwrap_or_default();
        if used.seen_from.insert(folder.display().to_string()) {
            save(record, &used)?;
        }
        Ok(())
    });
    if let Err(error) = added {
        tracing::warn!(%error, "failed to remember a container's storage");
    }
}

fn missing_disk(path: &Path, point: &Path, record: &Path) -> Error {
    Error::unavailable(format!(
        "cannot use {}, because {} is not mounted: mount it or, if that disk is gone on purpose, remove {}",
        path.display(),
        point.display(),
        record.display()
    ))
}

fn missing_folder(folder: &Path) -> Error {
    let folder = folder.display();
    Error::unavailable(format!(
        "{folder} is missing, but a container has used it: restore it or, to start without its data, run: mkdir -p {folder}"
    ))
}

fn lost_by_plugin(name: &str, record: &Path) -> Error {
    Error::unavailable(format!(
        "the plugin has lost the volume {name}, which a container has used: restore it or, to start without its data, remove {}",
        record.display()
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_used_disk_is_needed_until_its_record_is_removed() {
        let dir = tempfile::tempdir().unwrap();
        let used = UsedStorage::new(dir.path());
        let use_on = |source: &str, nas: Option<&str>| {
            let mut mounts = vec![mount_at("/", "ext4")];
            mounts.extend(nas.map(|file_system| mount_at("/mnt/nas", file_system)));
            used.use_on(Path::new(source), false, &mounts)
        };
        let films = "/mnt/nas/films";
        use_on(films, None).unwrap();
        use_on(films, Some("tmpfs")).unwrap();
        use_on(films, None).unwrap();

        use_on(films, Some("nfs4")).unwrap();
        let record = dir.path().join("used/disks/mnt/nas/disk.json");
        for source in ["/mnt/nas", films, "/mnt/nas/new"] {
            let error = use_on(source, None).unwrap_err().message;
            assert!(error.contains("/mnt/nas is not mounted"), "{error}");
            assert!(error.ends_with(record.to_str().unwrap()), "{error}");
        }
        use_on("/mnt", None).unwrap();
        use_on("/mnt/nas2", None).unwrap();
        std::fs::remove_file(record).unwrap();
        use_on(films, None).unwrap();
    }

    #[test]
    fn a_disk_below_a_folder_is_needed_while_its_mount_point_stands_in_for_it() {
        let dir = tempfile::tempdir().unwrap();
        let top = dir.path().canonicalize().unwrap();
        let used = UsedStorage::new(&top.join("root"));
        let media = top.join("media");
        let films = media.join("video/films");
        std::fs::create_dir_all(&films).unwrap();
        let mounted = [mount_at(films.to_str().unwrap(), "xfs")];
        used.use_on(&media, false, &mounted).unwrap();
        used.use_on(&media, true, &[]).unwrap();

        used.use_on(&media, true, &mounted).unwrap();
        let error = used.use_on(&media, true, &[]).unwrap_err().message;
        assert!(error.contains("video/films is not mounted"), "{error}");
        used.use_on(&media, false, &[]).unwrap();
        used.use_on(&top, true, &[]).unwrap();
        used.use_on(&media.join("video"), true, &[]).unwrap();
        std::fs::remove_dir(&films).unwrap();
        used.use_on(&media, true, &[]).unwrap();
    }

    #[test]
    fn no_folder_of_an_unfinished_move_is_used() {
        let dir = tempfile::tempdir().unwrap();
        let used = UsedStorage::new(&dir.path().join("root"));
        let app = dir.path().join("app");
        std::fs::create_dir_all(app.join("db")).unwrap();
        std::fs::write(app.join(tree_copy::MARKER), "").unwrap();
        for source in [app.clone(), app.join("db"), app.join("missing")] {
            let error = used.use_path(&source, false).unwrap_err().message;
            assert!(error.contains("app is a part of a move"), "{error}");
        }
    }

    #[test]
    fn only_temporary_folders_may_vanish() {
        for (path, point, file_system, expected) in [
            ("/tmp/a", "/", "ext4", true),
            ("/tmp/a", "/tmp", "ext4", true),
            ("/run/a", "/run", "tmpfs", true),
            ("/cache/a", "/cache", "tmpfs", true),
            ("/srv/a", "/", "ext4", false),
            ("/srv/a", "/", "overlay", false),
            ("/run/media/usb/a", "/run/media/usb", "ext4", false),
        ] {
            let mount = mount_at(point, file_system);
            assert_eq!(is_temporary(Path::new(path), &mount), expected, "{path}");
        }
    }

    #[test]
    fn a_used_volume_is_needed_until_it_is_forgotten() {
        let dir = tempfile::tempdir().unwrap();
        let used = UsedStorage::new(dir.path());
        let data = dir.path().join("volumes/rows/_data");
        used.check_volume("rows", &data).unwrap();
        std::fs::create_dir_all(&data).unwrap();
        used.use_volume("rows", &data, true).unwrap();
        std::fs::remove_dir(&data).unwrap();
        used.check_volume("rows", &data).unwrap_err();
        std::os::unix::fs::symlink("nowhere", &data).unwrap();
        used.use_volume("rows", &data, true).unwrap_err();
        used.forget_volume("rows").unwrap();
        used.check_volume("rows", &data).unwrap();
    }

    #[test]
    fn a_removed_volume_is_not_remembered_again() {
        let dir = tempfile::tempdir().unwrap();
        let used = UsedStorage::new(dir.path());
        used.use_plugins_volume("rows", dir.path()).unwrap();
        used.allow_creation("rows", false).unwrap();
    }

    #[test]
    fn a_volume_that_its_plugin_has_forgotten_has_to_show_data() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir_all(dir.path().join("volumes/rows")).unwrap();
        let used = UsedStorage::new(dir.path());
        let folder = dir.path().join("mounted");
        std::fs::create_dir_all(folder.join("lost+found")).unwrap();
        used.allow_creation("rows", false).unwrap();
        used.use_plugins_volume("rows", &folder).unwrap();
        used.allow_creation("rows", false).unwrap_err();
        used.allow_creation("rows", true).unwrap();
        used.use_plugins_volume("rows", &folder).unwrap_err();
        std::fs::write(folder.join("table"), "").unwrap();
        used.use_plugins_volume("rows", &folder).unwrap();
        std::fs::remove_file(folder.join("table")).unwrap();
        used.use_plugins_volume("rows", &folder).unwrap();
    }
}
