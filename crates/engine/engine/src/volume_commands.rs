//! `docker volume`.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

use engine_types::volume::{CreateRequest, ListResponse, PruneReport, Volume};
use engine_types::{Error, Filters, Result};

use crate::engine::{Engine, Inner};
use crate::error::{blocking, wait};
use crate::files::directory::has_entries;
use crate::files::tree;
use crate::model::mount::ContainerMount;
use crate::volume::bind_disks;
use crate::volume::names::check;
use crate::volume::store::{ANONYMOUS, LOCAL, Listing};

impl Inner {
    /// Ids of the containers that have a volume or are being created with it.
    pub fn volume_users(&self, volume: &str) -> Vec<String> {
        let uses = |m: &ContainerMount| m.point.r#type == "volume" && m.point.name == volume;
        // In this order, because a new container is listed before its reservation ends.
        let mut users = self.volumes.users(volume);
        let all = self.containers.all().into_iter();
        users.extend(
            all.filter(|container| container.with(|record| record.mounts.iter().any(uses)))
                .map(|container| container.id.clone()),
        );
        users.into_iter().collect()
    }

    /// The number of containers that have each volume. Unlike [`Self::volume_users`], it suits long lists.
    pub fn volume_user_counts(&self) -> BTreeMap<String, usize> {
        let mut users = self.volumes.all_users();
        for container in self.containers.all() {
            container.with(|record| {
                for mounted in record.mounts.iter().filter(|m| m.point.r#type == "volume") {
                    let users = users.entry(mounted.point.name.clone()).or_default();
                    users.entry(container.id.clone()).or_default();
                }
            });
        }
        users
            .into_iter()
            .map(|(name, users)| (name, users.len()))
            .collect()
    }

    /// Removes a container's anonymous volumes, except those that other containers use.
    pub async fn remove_anonymous_volumes(&self, mounts: &[ContainerMount]) {
        for mounted in mounts.iter().filter(|m| m.anonymous) {
            let lock = self.volumes.lock_name(&mounted.point.name).await;
            if !self.volume_users(lock.name()).is_empty() {
                continue;
            }
            if let Err(error) = self.volumes.delete(lock, false).await {
                tracing::warn!(name = mounted.point.name, %error, "failed to remove anonymous volume");
            }
        }
    }
}

impl Engine {
    pub async fn volume_create(&self, request: CreateRequest) -> Result<Volume> {
        let (name, _) = self.inner.volumes.create(request, None).await?;
        self.inner.volumes.get(&name).await
    }

    /// Tells for each of these volumes whether it has data, if this host keeps it. Without names, it lists all that are not anonymous.
    pub async fn volumes_with_data(
        &self,
        names: Option<Vec<String>>,
    ) -> Result<BTreeMap<String, bool>> {
        // On the wrong disk, every volume would seem to be gone.
        self.check_data_root()?;
        let volumes = &self.inner.volumes;
        let wanted = names.clone();
        let local = volumes.on_disk(move |volumes| {
            let mut found = BTreeMap::new();
            for name in volumes.local_names()? {
                let (labels, options) = volumes.labels_and_options(&name).unwrap_or_default();
                let is_wanted = match &wanted {
                    Some(names) => names.contains(&name),
                    None => !labels.unwrap_or_default().contains_key(ANONYMOUS),
                };
                // The data of one with a device is only there while it is mounted.
                if is_wanted && !options.unwrap_or_default().contains_key("device") {
                    let has_data = has_entries(&volumes.data(&name));
                    found.insert(name, has_data);
                }
            }
            Ok(found)
        });
        let mut found = local.await?;
        for name in names.into_iter().flatten() {
            if !found.contains_key(&name) && !self.is_volume_gone(&name).await {
                found.insert(name, false);
            }
        }
        Ok(found)
    }

    /// Whether a volume is certainly gone. It is not while its plugin or its disk is away.
    async fn is_volume_gone(&self, name: &str) -> bool {
        let volumes = &self.inner.volumes;
        if !matches!(volumes.find(name).await, Ok(None)) {
            return false;
        }
        let name = name.to_owned();
        let checked = volumes.on_disk(move |volumes| volumes.check_present(&name));
        checked.await.is_ok()
    }

    /// The volumes, with a warning for each volume or plugin that is left out.
    pub async fn volumes(&self, filters: &Filters) -> Result<ListResponse> {
        self.volumes_within(filters, Duration::MAX).await
    }

    /// Like [`Self::volumes`], but also leaves out the plugins that take longer than `patience`.
    pub async fn volumes_within(
        &self,
        filters: &Filters,
        patience: Duration,
    ) -> Result<ListResponse> {
        filters.validate(&["dangling", "driver", "label", "name"])?;
        let dangling = filters.boolean("dangling")?;
        let names = filters.patterns("name")?;
        let Listing { volumes, warnings } = self.inner.volumes.all(patience).await?;
        let users = dangling.map_or_default(|_| self.inner.volume_user_counts());
        let kept = volumes.into_iter().filter(|volume| {
            names.accept(&volume.name)
                && filters.any("driver", |want| {
                    self.inner.volumes.full_name(want) == volume.driver
                })
                && filters.labels_match("label", &volume.labels.clone().unwrap_or_default())
                && dangling.is_none_or(|want| want != users.contains_key(&volume.name))
        });
        Ok(ListResponse {
            volumes: kept.collect(),
            warnings: Some(warnings).filter(|warnings| !warnings.is_empty()),
        })
    }

    pub async fn volume(&self, name: &str) -> Result<Volume> {
        self.inner.volumes.get(name).await
    }

    /// Returns a volume that this host has created or used. Fails if it only seems to be missing or empty, because its disk is.
    pub async fn recorded_volume(&self, name: &str) -> Result<Option<Volume>> {
        self.check_data_root()?;
        if check(name).is_err() {
            return Ok(None);
        }
        let volumes = &self.inner.volumes;
        let own = name.to_owned();
        let driver = volumes.on_disk(move |volumes| {
            let driver = volumes.driver(&own)?;
            if driver.as_deref().is_none_or(|driver| driver == LOCAL) {
                volumes.check_present(&own)?;
            }
            Ok(driver)
        });
        if driver.await?.is_none() {
            return Ok(None);
        }
        volumes.get(name).await.map(Some)
    }

    /// Fails if a path has been on a file system that is not mounted.
    pub async fn check_disk(&self, path: &Path) -> Result<()> {
        let used = self.inner.volumes.used.clone();
        let path = path.to_owned();
        blocking(move || used.check_disk(&path)).await
    }

    /// Fails if a disk that containers have seen below a folder is not mounted.
    pub async fn check_disks_below(&self, folder: &Path) -> Result<()> {
        let used = self.inner.volumes.used.clone();
        let folder = folder.to_owned();
        blocking(move || used.check_disks_below(&folder)).await
    }

    /// Fails if systemd knows a disk for a path that is not mounted. What is written there would vanish below that disk.
    pub async fn check_mounted(&self, path: &Path) -> Result<()> {
        let path = path.to_owned();
        blocking(move || bind_disks::check_mounted(&path)).await
    }

    /// Gives a folder of the host another name, unless a disk would go along. The path has no links.
    pub async fn folder_rename(&self, real: &Path, new: &Path) -> Result<()> {
        let real = real.to_owned();
        let new = new.to_owned();
        blocking(move || {
            bind_disks::check_unmounted(&real)?;
            disk::rename(&real, &new, disk::Survives::PowerCut).map_err(Error::system)
        })
        .await
    }

    pub async fn local_volume_names(&self) -> Result<Vec<String>> {
        let volumes = self.inner.volumes.clone();
        blocking(move || volumes.local_names()).await
    }

    /// Gives a local volume another name. Containers that have it keep the old name.
    pub async fn volume_rename(&self, name: &str, new: &str) -> Result<()> {
        if name == new {
            return Err(Error::invalid(format!(
                "volume {name} has that name already"
            )));
        }
        let volumes = &self.inner.volumes;
        // In the order of the names, so that two renames do not wait for each other.
        let mut from = volumes.lock_name(name.min(new)).await;
        let mut to = volumes.lock_name(name.max(new)).await;
        if new < name {
            std::mem::swap(&mut from, &mut to);
        }
        volumes
            .on_disk(move |volumes| volumes.rename(&from, &to))
            .await
    }

    /// Whether this host has created or used the volume. Asks no plugin.
    pub fn has_volume_record(&self, name: &str) -> Result<bool> {
        Ok(check(name).is_ok() && self.inner.volumes.driver(name)?.is_some())
    }

    /// With `force`, it is no error if the volume is missing. A volume in use is never removed.
    pub async fn volume_remove(&self, name: &str, force: bool) -> Result<()> {
        let volumes = &self.inner.volumes;
        let locked = volumes.await_name(name).await;
        let lock = locked.map_err(|error| error.context(format!("remove {name}")))?;
        // Its plugin may be gone, or may have forgotten it.
        let is_recorded = self.has_volume_record(name)?;
        match volumes.find(name).await {
            Ok(None) if force && !is_recorded => {
                volumes.forget_listed(name);
                return volumes
                    .on_disk(move |volumes| volumes.used.forget_volume(lock.name()))
                    .await;
            }
            Ok(None) if !force => {
                let mut text = format!("get {name}: no such volume");
                if is_recorded {
                    text +=
                        " in its plugin: this host still has a record of it, which --force removes";
                }
                return Err(Error::not_found(text));
            }
            Err(error) if !force => return Err(error),
            _ => {}
        }
        let users = self.inner.volume_users(name);
        if !users.is_empty() {
            return Err(Error::conflict(format!(
                "remove {name}: volume is in use - [{}]",
                users.join(", ")
            )));
        }
        volumes.delete(lock, force).await
    }

    /// Removes unused volumes that are not `needed`: anonymous ones and, with the filter `all`, the others.
    pub async fn volume_prune(
        &self,
        filters: &Filters,
        needed: BTreeSet<String>,
    ) -> Result<PruneReport> {
        filters.validate(&["all", "label", "label!"])?;
        self.check_data_root()?;
        let all = filters.boolean("all")?.unwrap_or(false);
        let (inner, filters) = (self.inner.clone(), filters.clone());
        let report = blocking(move || {
            let mut report = PruneReport::default();
            for volume in inner.volumes.all_local()?.volumes {
                let lock = wait(inner.volumes.lock_name(&volume.name));
                // It may have been replaced since it was listed.
                let Ok(volume) = inner.volumes.get_local(&volume.name) else {
                    continue;
                };
                let labels = volume.labels.unwrap_or_default();
                // Those with a file system of their own take no space here. Docker leaves them alone, too.
                let wanted = volume.options.is_none()
                    && !needed.contains(&volume.name)
                    && inner.volumes.is_local(&volume.name) == Ok(true)
                    && (all || labels.contains_key(ANONYMOUS))
                    && filters.selects_labels(&labels)
                    && inner.volume_users(&volume.name).is_empty();
                if !wanted {
                    continue;
                }
                let size = tree::size(Path::new(&volume.mountpoint));
                match inner.volumes.erase(&lock, LOCAL, false) {
                    Ok(()) => {
                        report.space_reclaimed = size.saturating_add(report.space_reclaimed);
                        report.volumes_deleted.push(volume.name);
                    }
                    Err(error) => {
                        tracing::warn!(name = volume.name, %error, "failed to remove volume")
                    }
                }
            }
            Ok(report)
        })
        .await?;
        let reclaimed = report.space_reclaimed.to_string();
        let attributes = [("reclaimed".to_owned(), reclaimed)].into();
        let events = &self.inner.events;
        events.publish("volume", "prune", "", attributes, "local");
        Ok(report)
    }
}
