//! Volumes are folders below `<data-root>/volumes`, with labels and options beside the data.
//!
//! ```text
//! volumes/<name>/_data         what containers see
//! volumes/<name>/labels.json   if it has labels
//! volumes/<name>/options.json  if it has a file system of its own
//! volumes/<name>/driver        instead of _data: the name of the plugin that has the volume
//! ```
//!
//! `names.rs` encodes names that only plugins allow. `used.rs` remembers which volumes were in use. Their users are found in the containers' records.

use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use engine_types::volume::Volume;
use engine_types::{Error, Result, Time};
use parking_lot::Mutex;
use plugin_client::Plugins;
use plugin_client::requester::unless_gone;

use super::bind_disks::check_unmounted;
use super::device::{self, DeviceOptions};
use super::last_lists::LastLists;
use super::mount_ids::PluginMount;
use super::names::{check, check_local, folder_name, volume_name};
use super::path_locks::{PathLock, PathLocks};
use super::used::UsedStorage;
use crate::error::{Doing, blocking};
use crate::events::Events;
use crate::files::directory::set_mode;

/// Label of volumes without a name from the user.
pub const ANONYMOUS: &str = "com.docker.volume.anonymous";

/// Longer than a plugin may take to create a volume.
const NAME_WAIT: std::time::Duration = std::time::Duration::from_secs(180);

pub(crate) const LOCAL: &str = "local";

pub const LABELS: &str = "labels.json";
pub const OPTIONS: &str = "options.json";
pub const DRIVER: &str = "driver";

pub(crate) type Labels = BTreeMap<String, String>;

/// Who needs a volume at the moment, by volume: ids of containers that are being created, starting or running, each with the id of
/// its mount if a plugin has mounted the volume for it. It is rebuilt from the containers' records.
pub(crate) type Users = BTreeMap<String, BTreeMap<String, Option<String>>>;

/// The right to create, rename or remove one volume. Each write to a volume's folder needs it, so none can race with a removal.
#[derive(Clone)]
pub(crate) struct NameLock {
    name: String,
    _lock: Arc<PathLock>,
}

impl NameLock {
    pub fn name(&self) -> &str {
        &self.name
    }
}

/// Volumes, and a warning for each volume or plugin that is left out.
#[derive(Default)]
pub(crate) struct Listing {
    pub volumes: Vec<Volume>,
    pub warnings: Vec<String>,
}

impl Listing {
    pub fn add(&mut self, volume: Result<Volume>) {
        match volume {
            Ok(volume) => self.volumes.push(volume),
            Err(error) => self
                .warnings
                .push(format!("a volume is not listed: {error}")),
        }
    }
}

pub(crate) struct Volumes {
    dir: PathBuf,
    pub(crate) events: Events,
    pub(super) plugins: Arc<Plugins>,
    pub(crate) used: UsedStorage,
    /// Volumes that are being created or removed, by name. So a plugin that hangs holds up only the users of its own.
    names: PathLocks,
    pub(super) users: Arc<Mutex<Users>>,
    /// Volumes that are being mounted or unmounted.
    pub(super) mounting: Arc<PathLocks>,
    /// Volumes that are being filled, and paths of the host whose file server is being checked.
    pub(super) files: PathLocks,
    pub(super) listed: Mutex<LastLists>,
    /// Mounts whose plugin was away when they ended.
    pub(super) owed_unmounts: Arc<Mutex<BTreeSet<PluginMount>>>,
    /// The daemon starts, and does not wait for plugins to unmount.
    pub is_recovering: AtomicBool,
}

impl Volumes {
    pub fn new(data_root: &Path, events: Events, plugins: Arc<Plugins>) -> Self {
        Self {
            plugins,
            dir: data_root.join("volumes"),
            used: UsedStorage::new(data_root),
            events,
            names: PathLocks::default(),
            users: Arc::default(),
            mounting: Arc::default(),
            files: PathLocks::default(),
            listed: Mutex::default(),
            owed_unmounts: Arc::default(),
            is_recovering: AtomicBool::new(true),
        }
    }

    /// Hold this from the check that a volume has no users until it is removed.
    pub async fn lock_name(&self, name: &str) -> NameLock {
        NameLock {
            name: name.to_owned(),
            _lock: Arc::new(self.names.lock(&self.folder(name)).await),
        }
    }

    /// Like [`Self::lock_name`], for a request that can give up: after a time limit, or when its client has gone.
    pub async fn await_name(&self, name: &str) -> Result<NameLock> {
        let wait = tokio::time::timeout(NAME_WAIT, self.lock_name(name));
        let locked = unless_gone(wait).await?;
        locked.map_err(|_| {
            Error::conflict("other requests for this volume still wait for its plugin")
        })
    }

    /// Runs work on this host's disk on a thread that may block.
    pub async fn on_disk<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&Self) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let volumes = self.clone();
        blocking(move || work(&volumes)).await
    }

    /// Stores a new volume, or the new options of a plugin's volume.
    pub(super) fn add(
        &self,
        lock: &NameLock,
        driver: &str,
        labels: &Labels,
        options: &DeviceOptions,
    ) -> Result<()> {
        let name = lock.name();
        if driver == LOCAL {
            self.check_present(name)?;
            device::check(options).map_err(|error| error.context(format!("create {name}")))?;
        }
        let written = self.write_folder(lock, driver, labels, options);
        if written.is_err() && self.driver(name) == Ok(None) {
            // The next volume of this name must not get these labels and options.
            let folder = self.folder(name);
            for file in [LABELS, OPTIONS] {
                let _ = std::fs::remove_file(folder.join(file));
            }
            let _ = std::fs::remove_dir(folder);
        }
        written?;
        self.event("create", name, driver);
        Ok(())
    }

    /// A managed plugin's name with its tag. No plugin can take the place of the driver `local`.
    pub fn full_name(&self, driver: &str) -> String {
        if driver == LOCAL {
            return driver.to_owned();
        }
        self.plugins.full_name(driver)
    }

    pub(super) fn write_folder(
        &self,
        lock: &NameLock,
        driver: &str,
        labels: &Labels,
        options: &DeviceOptions,
    ) -> Result<()> {
        let name = lock.name();
        let what = format!("create volume {name}");
        let folder = self.folder(name);
        disk::create_dirs(&folder, 0o701).doing(&what)?;
        disk::pin_folder(&self.dir).doing(&what)?;
        set_mode(&folder, 0o701)?;
        let write = |file_name: &str, text: &[u8]| {
            disk::replace_file(
                &folder.join(file_name),
                text,
                0o600,
                disk::Survives::PowerCut,
            )
        };
        for (map, file_name) in [(labels, LABELS), (options, OPTIONS)] {
            if !map.is_empty() || disk::exists(&folder.join(file_name)).doing(&what)? {
                let text = serde_json::to_vec(map).doing(&what)?;
                write(file_name, &text).doing(&what)?;
            }
        }
        // This comes last, because a folder with neither of the two is no volume.
        if driver == LOCAL {
            let data = self.data(name);
            disk::create_dirs(&data, 0o755).doing(&what)?;
            set_mode(&data, 0o755)?;
        } else {
            write(DRIVER, driver.as_bytes()).doing(&what)?;
        }
        Ok(())
    }

    pub fn data_root(&self) -> &Path {
        self.dir.parent().unwrap_or(&self.dir)
    }

    fn folder(&self, name: &str) -> PathBuf {
        self.dir.join(folder_name(name))
    }

    pub fn data(&self, name: &str) -> PathBuf {
        self.folder(name).join("_data")
    }

    /// The driver of a volume that was created here; `None` if there is none.
    pub fn driver(&self, name: &str) -> Result<Option<String>> {
        if self.is_local(name)? {
            return Ok(Some(LOCAL.to_owned()));
        }
        let driver = disk::found(std::fs::read_to_string(self.folder(name).join(DRIVER)));
        driver.doing(format!("read the driver of volume {name}"))
    }

    pub(crate) fn get_local(&self, name: &str) -> Result<Volume> {
        let folder = std::fs::metadata(self.folder(name));
        let made = folder.and_then(|metadata| metadata.modified());
        let made = made.ok().and_then(|time| time.try_into().ok());
        let (labels, options) = self.labels_and_options(name)?;
        Ok(Volume {
            created_at: made.map_or_else(Time::default, |time: jiff::Timestamp| {
                Time(time.strftime("%Y-%m-%dT%H:%M:%SZ").to_string())
            }),
            driver: LOCAL.to_owned(),
            labels,
            mountpoint: self.data(name).to_string_lossy().into_owned(),
            name: name.to_owned(),
            options,
            scope: "local".to_owned(),
            status: None,
        })
    }

    pub(crate) fn labels_and_options(
        &self,
        name: &str,
    ) -> Result<(Option<Labels>, Option<Labels>)> {
        // Plugins may have volumes with longer names, which were not created here.
        match check(name) {
            Ok(()) => Ok((self.read(name, LABELS)?, self.read(name, OPTIONS)?)),
            Err(_) => Ok((None, None)),
        }
    }

    fn read(&self, name: &str, file: &str) -> Result<Option<BTreeMap<String, String>>> {
        let what = format!("read {file} of volume {name}");
        let text = disk::found(std::fs::read(self.folder(name).join(file))).doing(&what)?;
        text.map(|text| serde_json::from_slice(&text).doing(&what))
            .transpose()
    }

    pub(crate) fn is_local(&self, name: &str) -> Result<bool> {
        disk::exists(&self.data(name)).doing(format!("look for volume {name}"))
    }

    /// Fails if a local volume only seems to be empty or unknown, because its disk or its folder is missing.
    pub fn check_present(&self, name: &str) -> Result<()> {
        self.used.check_volume(name, &self.own_folder(name)?)
    }

    /// Returns the folder that has to be there. The data of a volume with a device is there only while it is mounted.
    pub(super) fn own_folder(&self, name: &str) -> Result<PathBuf> {
        if self.device(name)?.is_some() {
            return Ok(self.folder(name));
        }
        Ok(self.data(name))
    }

    /// The volume's file system, if it has one of its own.
    pub fn device(&self, name: &str) -> Result<Option<DeviceOptions>> {
        self.read(name, OPTIONS)
    }

    /// The volumes of the driver `local`.
    pub fn all_local(&self) -> Result<Listing> {
        let mut all = Listing::default();
        for name in self.local_names()? {
            all.add(self.is_local(&name).and_then(|_| self.get_local(&name)));
        }
        Ok(all)
    }

    /// Also has the names of folders that cannot be read, because they may be volumes.
    pub(crate) fn local_names(&self) -> Result<Vec<String>> {
        let mut names = self.folders()?;
        names.retain(|name| self.is_local(name) != Ok(false));
        Ok(names)
    }

    /// The plugins of the volumes that were created or used here, by volume. Asks no plugin.
    pub fn recorded_plugins(&self) -> Result<BTreeMap<String, String>> {
        let mut plugins = BTreeMap::new();
        for name in self.folders()? {
            // Only the folders of local volumes lead to other disks, whose failure must not hold up other volumes.
            if self.is_local(&name) != Ok(false) {
                continue;
            }
            let folder = self.dir.join(&name);
            // An unreadable record fails the look-up of its own name, and no other request.
            if let Ok(driver) = std::fs::read_to_string(folder.join(DRIVER)) {
                plugins.insert(name, driver);
            }
        }
        Ok(plugins)
    }

    /// The names of the volumes that have a folder.
    pub(super) fn folders(&self) -> Result<Vec<String>> {
        let entries = disk::entries(&self.dir).doing("list the volumes")?;
        let names = entries
            .iter()
            .flat_map(|entry| entry.file_name().into_string());
        Ok(names.filter_map(|folder| volume_name(&folder)).collect())
    }

    /// Removes all that this host has of a volume.
    pub fn erase(&self, lock: &NameLock, driver: &str, force: bool) -> Result<()> {
        let name = lock.name();
        let what = format!("remove {name}");
        let folder = self.folder(name);
        disk::check_root(&folder).doing(&what)?;
        // The next container would get an empty volume in place of the one on the missing disk.
        if driver == LOCAL && !force {
            self.used.check_disk(&self.own_folder(name)?)?;
        }
        if driver == LOCAL && self.device(name)?.is_some() {
            // The files belong to the mounted file system. Remove only the empty mount point.
            let data = self.data(name);
            device::unmount(&data)?;
            std::fs::remove_dir(&data).doing(format!("remove {}", data.display()))?;
        }
        check_unmounted(&disk::resolve(&self.dir).join(folder_name(name)))
            .map_err(|error| error.context(&what))?;
        self.used.forget_volume(name)?;
        // The data goes first, so that the labels stay for as long as the volume does. What a link leads to is not ours.
        if !folder.is_symlink() {
            disk::remove_dir_all(&self.data(name)).doing(&what)?;
        }
        disk::remove_dir_all(&folder).doing(&what)?;
        // Otherwise a power cut would bring a part of the volume back.
        match disk::sync_parent(&folder) {
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            synced => synced.doing(&what)?,
        }
        // A late check of a former container's storage may have remembered the volume again.
        self.used.forget_volume(name)?;
        self.listed.lock().forget_volume(name);
        self.event("destroy", name, driver);
        Ok(())
    }

    pub fn rename(&self, from: &NameLock, to: &NameLock) -> Result<()> {
        let name = from.name();
        let new = to.name();
        check_local(name)?;
        check_local(new)?;
        let what = format!("rename volume {name}");
        // A disk would go along, and come back over the new volume of this name at the next boot.
        check_unmounted(&disk::resolve(&self.dir).join(folder_name(name)))
            .map_err(|error| error.context(&what))?;
        // The kernel refuses to replace another volume, because a volume's folder is never empty.
        disk::rename(
            &self.folder(name),
            &self.folder(new),
            disk::Survives::PowerCut,
        )
        .doing(what)?;
        self.used.forget_volume(name)?;
        self.event("destroy", name, LOCAL);
        self.event("create", new, LOCAL);
        Ok(())
    }

    fn event(&self, action: &str, name: &str, driver: &str) {
        let attributes = [("driver".to_owned(), driver.to_owned())].into();
        self.events
            .publish("volume", action, name, attributes, "local");
    }
}
