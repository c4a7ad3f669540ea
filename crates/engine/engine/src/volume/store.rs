//! Volumes are folders below `<data-root>/volumes`, with labels and options beside the data.
//!
//! ```text
//! volumes/<name>/_data         what containers see
//! volumes/<name>/labels.json   if it has labels
//! volumes/<name>/options.json  if it has a file system of its own
//! volumes/<name>/driver        instead of _data: the name of the plugin that has the volume
//! ```
//!
//! `used.rs` remembers which volumes were in use. Their users are found in the containers' records.

use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use engine_types::volume::{CreateRequest, Volume};
use engine_types::{Error, Result, Time};
use parking_lot::Mutex;
use plugin_client::Plugins;

use super::bind_disks::check_unmounted;
use super::device::{self, DeviceOptions};
use super::path_locks::{PathLock, PathLocks};
use super::used::UsedStorage;
use crate::error::{Doing, wait};
use crate::events::Events;
use crate::files::directory::set_mode;
use crate::names;

/// Label of volumes without a name from the user.
pub const ANONYMOUS: &str = "com.docker.volume.anonymous";

/// Longer than a plugin may take to create a volume.
const NAME_WAIT: std::time::Duration = std::time::Duration::from_secs(180);

pub(crate) const LOCAL: &str = "local";

pub const LABELS: &str = "labels.json";
pub const OPTIONS: &str = "options.json";
pub const DRIVER: &str = "driver";

pub(crate) type Labels = BTreeMap<String, String>;

/// Who needs a volume at the moment, by volume: ids of containers that are being created, starting or running, and whether the
/// volume's plugin has mounted it for them. None of it is stored, because it follows from the containers' records.
pub(super) type Users = BTreeMap<String, BTreeMap<String, bool>>;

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
    /// The names in each plugin's last list of volumes.
    pub(super) listed: Mutex<BTreeMap<String, BTreeSet<String>>>,
    /// Mounts, as `<container>/<volume>`, whose plugin was away when they ended.
    pub(super) owed_unmounts: Arc<Mutex<BTreeSet<PathBuf>>>,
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
    pub async fn lock_name(&self, name: &str) -> PathLock {
        self.names.lock(name.as_ref()).await
    }

    /// Creates a volume unless it exists. Without a name it gets a random one. An empty `driver` is the one that has a volume of
    /// this name, otherwise `local`. Returns the name and the driver. Waits for plugins.
    /// The volume is reserved for the container `user`, after an error too.
    pub fn create(&self, request: CreateRequest, user: Option<&str>) -> Result<(String, String)> {
        let driver = self.full_name(&request.driver);
        let driver = driver.as_str();
        let options = &request.driver_opts.unwrap_or_default();
        let mut labels = request.labels.unwrap_or_default();
        let mut name = request.name;
        if name.is_empty() {
            labels.insert(ANONYMOUS.to_owned(), String::new());
            name = engine_types::id::random()?;
        }
        check(&name)?;
        let locked = wait(async { tokio::time::timeout(NAME_WAIT, self.lock_name(&name)).await });
        let _lock = locked.map_err(|_| {
            Error::conflict(format!(
                "create {name}: other requests for this volume still wait for its plugin"
            ))
        })?;
        if let Some(user) = user {
            let mut users = self.users.lock();
            users
                .entry(name.clone())
                .or_default()
                .entry(user.to_owned())
                .or_default();
        }
        let known = self.driver(&name)?.map(|known| self.full_name(&known));
        if known.is_none()
            && driver.is_empty()
            && !labels.contains_key(ANONYMOUS)
            && let Some(plugin) = self.find_plugin(&name)?
        {
            // Without a record, a local volume would take its name while the plugin is away.
            self.write_folder(&name, &plugin, &Labels::new(), &DeviceOptions::new())?;
            return Ok((name, plugin));
        }
        let driver = match (known, driver) {
            (Some(known), "") => known,
            (Some(known), driver) if known != driver => {
                return Err(Error::conflict(format!(
                    "create {name}: driver '{known}' already has volume '{name}': volume name must be unique"
                )));
            }
            (Some(known), _) => known,
            (None, "") => LOCAL.to_owned(),
            (None, driver) => driver.to_owned(),
        };
        if driver == LOCAL {
            if self.exists(&name) {
                return Ok((name, driver));
            }
            self.check_present(&name)?;
            device::check(options).map_err(|error| error.context(format!("create {name}")))?;
        } else {
            // A plugin that has forgotten a volume gets the options that it was created with.
            let mut sent = options.clone();
            if sent.is_empty() {
                sent = self.read(&name, OPTIONS)?.unwrap_or_default();
            }
            let created = self.create_in_plugin(&name, &driver, &sent);
            let is_new = created.map_err(|error| error.context(format!("create {name}")))?;
            let has_new_options = is_new && !options.is_empty();
            if self.driver(&name)?.is_some() && !has_new_options {
                return Ok((name, driver));
            }
        }
        let written = self.write_folder(&name, &driver, &labels, options);
        if written.is_err() && self.driver(&name) == Ok(None) {
            // The next volume of this name must not get these labels and options.
            let folder = self.dir.join(&name);
            for file in [LABELS, OPTIONS] {
                let _ = std::fs::remove_file(folder.join(file));
            }
            let _ = std::fs::remove_dir(folder);
        }
        written?;
        self.event("create", &name, &driver);
        Ok((name, driver))
    }

    /// A managed plugin's name with its tag. No plugin can take the place of the driver `local`.
    pub fn full_name(&self, driver: &str) -> String {
        if driver == LOCAL {
            return driver.to_owned();
        }
        self.plugins.full_name(driver)
    }

    fn write_folder(
        &self,
        name: &str,
        driver: &str,
        labels: &Labels,
        options: &DeviceOptions,
    ) -> Result<()> {
        let what = format!("create volume {name}");
        let folder = self.dir.join(name);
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
            if !map.is_empty() || folder.join(file_name).exists() {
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

    pub fn data(&self, name: &str) -> PathBuf {
        self.dir.join(name).join("_data")
    }

    /// The driver of a volume that was created here; `None` if there is none.
    pub fn driver(&self, name: &str) -> Result<Option<String>> {
        if self.exists(name) {
            return Ok(Some(LOCAL.to_owned()));
        }
        match std::fs::read_to_string(self.dir.join(name).join(DRIVER)) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            driver => driver
                .map(Some)
                .doing(format!("read the driver of volume {name}")),
        }
    }

    /// Waits for the volume's plugin, if it has one.
    pub fn get(&self, name: &str) -> Result<Volume> {
        let missing = || Error::not_found(format!("get {name}: no such volume"));
        check(name).map_err(|_| missing())?;
        let driver = self.find_driver(name)?;
        match driver.ok_or_else(missing)? {
            driver if driver == LOCAL => self.get_local(name),
            driver => self.get_from_plugin(name, &driver),
        }
    }

    pub(crate) fn get_local(&self, name: &str) -> Result<Volume> {
        let folder = std::fs::metadata(self.dir.join(name));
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
        // Plugins may have volumes with other names, which were not created here.
        match check(name) {
            Ok(()) => Ok((self.read(name, LABELS)?, self.read(name, OPTIONS)?)),
            Err(_) => Ok((None, None)),
        }
    }

    fn read(&self, name: &str, file: &str) -> Result<Option<BTreeMap<String, String>>> {
        match std::fs::read(self.dir.join(name).join(file)) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            text => {
                let what = format!("read {file} of volume {name}");
                Ok(Some(
                    serde_json::from_slice(&text.doing(&what)?).doing(&what)?,
                ))
            }
        }
    }

    pub(crate) fn exists(&self, name: &str) -> bool {
        device::is_mounted(&self.data(name)).is_ok()
    }

    /// Fails if a local volume only seems to be empty or unknown, because its disk or its folder is missing.
    pub fn check_present(&self, name: &str) -> Result<()> {
        self.used.check_volume(name, &self.own_folder(name)?)
    }

    /// Returns the folder that has to be there. The data of a volume with a device is there only while it is mounted.
    pub(super) fn own_folder(&self, name: &str) -> Result<PathBuf> {
        if self.device(name)?.is_some() {
            return Ok(self.dir.join(name));
        }
        Ok(self.data(name))
    }

    /// The volume's file system, if it has one of its own.
    pub fn device(&self, name: &str) -> Result<Option<DeviceOptions>> {
        self.read(name, OPTIONS)
    }

    /// Waits for plugins. Also returns a warning for each one that does not list its volumes.
    pub fn all(&self) -> Result<(Vec<Volume>, Vec<String>)> {
        let mut all = self.all_local()?;
        let (mut others, warnings) = self.all_of_plugins();
        others.retain(|other| !all.iter().any(|volume| volume.name == other.name));
        all.extend(others);
        all.sort_by(|a, b| a.name.cmp(&b.name));
        Ok((all, warnings))
    }

    /// The volumes of the driver `local`.
    pub fn all_local(&self) -> Result<Vec<Volume>> {
        let names = self.local_names()?;
        let volumes = names.iter().filter_map(|name| self.get_local(name).ok());
        Ok(volumes.collect())
    }

    pub(crate) fn local_names(&self) -> Result<Vec<String>> {
        let mut names = self.folders()?;
        names.retain(|name| self.exists(name));
        Ok(names)
    }

    /// The drivers of the volumes that were created here, by volume. Asks no plugin.
    pub fn drivers(&self) -> Result<BTreeMap<String, String>> {
        let names = self.folders()?.into_iter();
        let drivers = names.filter_map(|name| Some((name.clone(), self.driver(&name).ok()??)));
        Ok(drivers.collect())
    }

    fn folders(&self) -> Result<Vec<String>> {
        let mut names = Vec::new();
        let entries = match std::fs::read_dir(&self.dir) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(names),
            entries => entries.doing("list the volumes")?,
        };
        for entry in entries {
            let name = entry.doing("list the volumes")?.file_name();
            names.extend(name.into_string());
        }
        Ok(names)
    }

    /// Removes a volume. With `force`, it is forgotten even if its plugin does not remove it.
    pub fn delete(&self, name: &str, force: bool) -> Result<()> {
        let what = format!("remove {name}");
        let folder = self.dir.join(name);
        disk::check_root(&folder).doing(&what)?;
        let driver = self.find_driver(name)?;
        let driver = driver.unwrap_or_else(|| LOCAL.to_owned());
        // The next container would get an empty volume in place of the one on the missing disk.
        if driver == LOCAL && !force {
            self.used.check_disk(&self.own_folder(name)?)?;
        }
        if driver != LOCAL {
            match self.remove_from_plugin(name, &driver) {
                Err(error) if !force => return Err(error.context(what)),
                Err(error) => tracing::warn!(name, %error, "a plugin failed to remove a volume"),
                Ok(()) => {}
            }
        } else if self.device(name)?.is_some() {
            // The files belong to the mounted file system. Remove only the empty mount point.
            let data = self.data(name);
            device::unmount(&data)?;
            std::fs::remove_dir(&data).doing(format!("remove {}", data.display()))?;
        }
        check_unmounted(&disk::resolve(&self.dir).join(name))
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
        self.forget_listed(name);
        self.event("destroy", name, &driver);
        Ok(())
    }

    pub fn rename(&self, name: &str, new: &str) -> Result<()> {
        check(new)?;
        let what = format!("rename volume {name}");
        // A disk would go along, and come back over the new volume of this name at the next boot.
        check_unmounted(&disk::resolve(&self.dir).join(name))
            .map_err(|error| error.context(&what))?;
        // The kernel refuses to replace another volume, because a volume's folder is never empty.
        disk::rename(
            &self.dir.join(name),
            &self.dir.join(new),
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

pub fn check(name: &str) -> Result<()> {
    if name.len() == 1 {
        return Err(Error::invalid(format!(
            "create {name}: volume name is too short, names should be at least two alphanumeric characters"
        )));
    }
    if name.starts_with('/') || names::validate(name).is_err() {
        return Err(Error::invalid(format!(
            "create {name}: {name:?} includes invalid characters for a local volume name, only \
             \"[a-zA-Z0-9][a-zA-Z0-9_.-]\" are allowed. If you intended to pass a host directory, use absolute path"
        )));
    }
    Ok(())
}
