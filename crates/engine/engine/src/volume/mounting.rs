//! Mounts volumes that have a file system of their own as long as a container needs them.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use engine_types::{Error, Result};
use plugin_client::VolumeDriver;
use plugin_client::requester::unless_gone;
use retry::Backoff;

use super::device;
use super::mount_ids::{self, PluginMount};
use super::path_locks::PathLock;
use super::store::{LOCAL, Users, Volumes};
use crate::error::{Doing, blocking};
use crate::model::mount::ContainerMount;

const UNMOUNT_BACKOFF: Backoff = Backoff::new(Duration::from_secs(2), Duration::from_secs(120));
const UNMOUNT_ATTEMPTS: usize = 36;

impl Volumes {
    /// Notes that a container needs its volumes, until [`Self::unmount`]. They are neither removed nor unmounted meanwhile.
    /// `mounted`: plugins have mounted theirs for this container.
    pub fn reserve(&self, user: &str, mounts: &[ContainerMount], mounted: bool) {
        let mut users = self.users.lock();
        for (name, driver) in volumes(mounts) {
            let users = users.entry(name.clone()).or_default();
            let mount_id = users.entry(user.to_owned()).or_default();
            if mounted && driver != LOCAL {
                *mount_id = Some(mount_ids::load(self.data_root(), user, &name));
            }
        }
    }

    pub fn users(&self, name: &str) -> BTreeSet<String> {
        let users = self.users.lock();
        users
            .get(name)
            .into_iter()
            .flatten()
            .map(|(id, _)| id.clone())
            .collect()
    }

    pub fn all_users(&self) -> Users {
        self.users.lock().clone()
    }

    /// Mounts a container's volumes, and checks that the servers of its binds answer. Volumes of plugins get their sources. Call
    /// [`Self::unmount`] also after an error.
    pub async fn mount(&self, user: &str, mounts: &mut [ContainerMount]) -> Result<()> {
        self.reserve(user, mounts, false);
        let mut remote = Vec::new();
        for (name, driver) in &volumes(mounts) {
            if driver != LOCAL {
                let source = self.mount_in_plugin(user, name, driver).await;
                let source = source.map_err(|error| {
                    error.context(format!("error while mounting volume '{name}'"))
                })?;
                let used = self.used.clone();
                let volume = name.clone();
                let folder = source.clone();
                let check = move || used.use_plugins_volume(&volume, &folder);
                self.mounting.run(&source, check).await?;
                for mounted in mounts.iter_mut().filter(|m| m.point.name == *name) {
                    mounted.point.source = source.to_string_lossy().into_owned();
                }
                continue;
            }
            let data = self.data(name);
            let used = self.used.clone();
            let volume = name.clone();
            let folder = self.own_folder(name)?;
            let is_named = mounts.iter().any(|m| m.point.name == *name && !m.anonymous);
            let check = move || used.use_volume(&volume, &folder, is_named);
            self.mounting.run(&data, check).await?;
            let Some(options) = self.device(name)? else {
                continue;
            };
            let used = self.used.clone();
            let target = data.clone();
            let opened = self.mounting.run(&data, move || {
                let mounted = device::is_mounted(&target)?;
                (!mounted)
                    .then(|| device::open(&options, &used))
                    .transpose()
            });
            let opened = opened.await.map_err(|error| {
                error.context(format!("error while mounting volume '{}'", data.display()))
            });
            if let (Some(mount), _lock) = opened? {
                device::attach(&mount, &data)?;
            }
            remote.push(data);
        }
        let binds = mounts.iter().filter(|m| m.point.r#type == "bind");
        remote.extend(binds.map(|m| PathBuf::from(&m.point.source)));
        self.check_servers(remote).await
    }

    /// Remembers the storage of containers that were running before the daemon started. An older release may have started them.
    pub fn remember_running(self: &Arc<Self>, mounts: Vec<ContainerMount>) {
        let volumes = self.clone();
        let remember = move || {
            let mut seen = BTreeSet::new();
            for mounted in mounts {
                let is_new =
                    seen.insert((mounted.point.name.clone(), mounted.point.source.clone()));
                if is_new && let Err(error) = volumes.remember(&mounted) {
                    tracing::debug!(%error, "the storage of a running container is missing");
                }
            }
        };
        // A file server that does not answer keeps this thread.
        let thread = std::thread::Builder::new().name("file-server".to_owned());
        if let Err(error) = thread.spawn(remember) {
            tracing::warn!(%error, "failed to remember the storage of running containers");
        }
    }

    fn remember(&self, mounted: &ContainerMount) -> Result<()> {
        let point = &mounted.point;
        let source = Path::new(&point.source);
        if point.r#type == "bind" && !mounted.is_shared() {
            return self.used.use_path(source, mounted.keeps_submounts());
        }
        if point.r#type != "volume" || mounted.anonymous {
            return Ok(());
        }
        if point.driver != LOCAL {
            return self.used.use_plugins_volume(&point.name, source);
        }
        let folder = self.own_folder(&point.name)?;
        self.used.use_volume(&point.name, &folder, true)
    }

    /// Returns the volume's path on the host. A managed plugin may name only its own files.
    async fn mount_in_plugin(&self, user: &str, name: &str, driver: &str) -> Result<PathBuf> {
        let plugin = unless_gone(self.plugins.volume_driver(driver)).await??;
        self.send_owed_unmounts(&plugin, name).await?;
        let data_root = self.data_root().to_owned();
        let [container, volume] = [user, name].map(str::to_owned);
        let id = blocking(move || mount_ids::create(&data_root, &container, &volume)).await?;
        let answer = plugin.mount(name, &id).await?;
        self.users
            .lock()
            .entry(name.to_owned())
            .or_default()
            .insert(user.to_owned(), Some(id));
        let Some(files) = &plugin.files else {
            return Ok(answer);
        };
        let outside = Error::system(format!(
            "mount point {answer:?} of plugin {driver:?} leads out of the plugin's files"
        ));
        let Some((folder, rest)) = files.locate(&answer) else {
            return Err(outside);
        };
        let folder = folder.to_owned();
        let path = folder.join(rest);
        let key = path.clone();
        let checked = self.files.run(&key, move || {
            let real = path
                .canonicalize()
                .doing(format!("open {}", path.display()))?;
            if !real.starts_with(disk::resolve(&folder)) {
                return Err(outside);
            }
            Ok(path)
        });
        Ok(checked.await?.0)
    }

    /// Call this before a mount or a removal, which the plugin may otherwise refuse.
    pub(super) async fn send_owed_unmounts(&self, plugin: &VolumeDriver, name: &str) -> Result<()> {
        let owed = self.owed_unmounts.lock().clone();
        for mount in owed.iter().filter(|mount| mount.volume == name) {
            let _turn = self.mounting.lock(&mount.key()).await;
            let is_owed = self.owed_unmounts.lock().contains(mount);
            if is_owed {
                plugin.unmount(name, &mount.id).await?;
                self.owed_unmounts.lock().remove(mount);
            }
        }
        Ok(())
    }

    /// While the plugin is away, tries again in the background for about an hour.
    async fn unmount_in_plugin(&self, mount: PluginMount, driver: &str) {
        let key = mount.key();
        let mut turn = self.mounting.lock(&key).await;
        self.owed_unmounts.lock().insert(mount.clone());
        let plugins = self.plugins.clone();
        let mounting = self.mounting.clone();
        let owed = self.owed_unmounts.clone();
        let driver = driver.to_owned();
        boxed::spawn(async move {
            let mut backoff = UNMOUNT_BACKOFF;
            for _ in 0..UNMOUNT_ATTEMPTS {
                if !owed.lock().contains(&mount) {
                    return;
                }
                let call = async {
                    let plugin = plugins.volume_driver(&driver).await?;
                    plugin.unmount(&mount.volume, &mount.id).await
                };
                let Err(error) = call.await else { break };
                tracing::warn!(name = mount.volume, %error, "failed to unmount volume");
                drop(turn);
                tokio::time::sleep(backoff.pause()).await;
                turn = mounting.lock(&mount.key()).await;
            }
            owed.lock().remove(&mount);
        });
        if !self.is_recovering.load(Ordering::Relaxed) {
            self.mounting.lock(&key).await;
        }
    }

    /// Returns an error if a path on the host is on a file server that does not answer. A missing path is no error.
    pub async fn check_servers(&self, paths: Vec<PathBuf>) -> Result<()> {
        for path in paths {
            let source = path.clone();
            let checked = self.files.run(&path, move || {
                // The kernel may know the attributes, but it has to ask for the entries of a folder.
                let _ = source.metadata();
                let _ = source.read_dir().map(|mut entries| entries.next());
                Ok(())
            });
            checked.await?;
        }
        Ok(())
    }

    /// Publishes the event `mount` or `unmount` for each volume of a container.
    pub fn announce(&self, action: &str, container: &str, mounts: &[ContainerMount]) {
        for point in mounts
            .iter()
            .map(|m| &m.point)
            .filter(|p| p.r#type == "volume")
        {
            let mut attributes = vec![
                ("driver", point.driver.clone()),
                ("container", container.to_owned()),
            ];
            if action == "mount" {
                attributes.extend([
                    ("destination", point.destination.clone()),
                    ("propagation", point.propagation.clone()),
                    ("read/write", point.rw.to_string()),
                ]);
            }
            let attributes = attributes
                .into_iter()
                .map(|(key, value)| (key.to_owned(), value));
            self.events
                .publish("volume", action, &point.name, attributes.collect(), "local");
        }
    }

    /// Waits until nobody else fills a container's volumes. They stay locked as long as the result exists.
    pub async fn lock_for_filling(&self, mounts: &[ContainerMount]) -> Vec<PathLock> {
        let mut locks = Vec::new();
        // In the order of their names, so that two containers do not wait for each other.
        for name in volumes(mounts).keys() {
            locks.push(self.files.lock(&self.data(name)).await);
        }
        locks
    }

    /// Unmounts a container's volumes unless others need them.
    pub async fn unmount(&self, user: &str, mounts: &[ContainerMount]) {
        for (name, driver) in &volumes(mounts) {
            if let Err(error) = self.unmount_one(user, name, driver).await {
                tracing::warn!(name, %error, "failed to unmount volume");
            }
        }
    }

    /// Ends all reservations that the creation of a container has left.
    pub async fn release(&self, user: &str) {
        let mut reserved = self.users.lock().clone();
        reserved.retain(|_, users| users.contains_key(user));
        for name in reserved.keys() {
            let driver = self.driver(name).ok().flatten().unwrap_or_default();
            if let Err(error) = self.unmount_one(user, name, &driver).await {
                tracing::warn!(name, %error, "failed to unmount volume");
            }
        }
    }

    async fn unmount_one(&self, user: &str, name: &str, driver: &str) -> Result<()> {
        let (mount_id, is_last) = {
            let mut all = self.users.lock();
            let users = all.entry(name.to_owned()).or_default();
            let mount_id = users.remove(user).flatten();
            let is_last = users.is_empty();
            all.retain(|_, users| !users.is_empty());
            (mount_id, is_last)
        };
        if driver != LOCAL {
            if let Some(id) = mount_id {
                let volume = name.to_owned();
                self.unmount_in_plugin(PluginMount { volume, id }, driver)
                    .await;
            }
            return Ok(());
        }
        if !is_last {
            return Ok(());
        }
        let data = self.data(name);
        if self.device(name)?.is_none() || !device::is_mounted(&data)? {
            return Ok(());
        }
        let (users, name, target) = (self.users.clone(), name.to_owned(), data.clone());
        let unmounted = self.mounting.run(&data, move || {
            // Another container may have started since.
            let needed = users.lock().contains_key(&name);
            (!needed).then(|| device::unmount(&target)).transpose()
        });
        unmounted.await.map(drop)
    }
}

/// The volumes in a list of mounts, by name, with their drivers.
fn volumes(mounts: &[ContainerMount]) -> BTreeMap<String, String> {
    let points = mounts.iter().map(|m| &m.point);
    let volumes = points.filter(|point| point.r#type == "volume");
    volumes
        .map(|point| (point.name.clone(), point.driver.clone()))
        .collect()
}
