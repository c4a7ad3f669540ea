//! Moves a host's images, volumes, networks and containers from Docker to this engine, and back, while neither runs.
//!
//! | what | there | back |
//! |---|---|---|
//! | images | hard links: both engines have them | |
//! | networks | records are converted: both have them | |
//! | volumes, writable layers | renamed | renamed, with what was written since |
//! | containers' records | converted; Docker's are set aside | put back |
//! | logs | converted | new lines are appended |
//!
//! Each step sees by itself whether it is done, so a move that was interrupted is run again, in either direction.
//! Until it is complete, the [`Journal`] keeps the daemon from starting.

mod containers;
mod folders;
mod images;
mod journal;
mod logs;
mod networks;
mod roots;
mod survey;
mod volumes;

use std::collections::BTreeMap;
use std::sync::Arc;

use docker_data::{Container, Overlay2};
use engine_types::{Error, Result};

use self::folders::{exists, finish_transfer, finish_transfers, rename};
pub use self::folders::{is_same_mount, transfer};
pub use self::journal::Journal;
use self::roots::Docker;
pub use self::roots::Roots;
pub use self::survey::{Object, Survey};
use crate::database::{CONTAINERS, Records, STORE, Write};
use crate::error::Doing;
use crate::files::directory::{remove_dir, set_mode};
use crate::image::reference::Reference;
use crate::image::store::Images;
use crate::model::record::Record;

const LOG: &str = "container.log";

/// Is told each step before it begins.
pub type Progress<'a> = &'a dyn Fn(String);

fn numbered<T>(items: impl ExactSizeIterator<Item = T>) -> impl Iterator<Item = (String, T)> {
    let total = items.len();
    (1..)
        .zip(items)
        .map(move |(n, item)| (format!("{n}/{total}"), item))
}

impl Roots {
    /// A journal for a move to this engine, with the containers that run now.
    pub fn new_journal(&self) -> Result<Journal> {
        let containers = docker_data::containers(&self.docker.join("containers"))?;
        let running = containers
            .iter()
            .filter(|c| c.is_running())
            .map(|container| {
                let addresses = container.endpoints().map(|(network, endpoint)| {
                    let settings = endpoint.settings.clone();
                    (
                        network.clone(),
                        [settings.ip_address, settings.global_ipv6_address],
                    )
                });
                (container.id.clone(), addresses.collect())
            });
        Ok(Journal {
            complete: false,
            running: running.collect(),
            own_volumes: volumes::names(&self.pontoon.join("volumes")),
        })
    }

    pub async fn apply(&self, journal: &Journal, progress: Progress<'_>) -> Result<()> {
        // First, so that a dockerd that somebody starts runs no container without its data.
        for container in docker_data::containers(&self.docker.join("containers"))? {
            rename(
                &container.dir,
                &self.aside().join("containers").join(&container.id),
            )?;
        }
        let docker = self.read()?;
        let (store, loaded) = Records::open(&self.pontoon.join(STORE))?;
        let store = Arc::new(store);
        let images = Images::open(
            &self.pontoon,
            store.clone(),
            loaded.images,
            loaded.references,
        )?;
        let mut ids = BTreeMap::new();
        for (step, image) in
            numbered(docker.images.iter()).filter(|(_, i)| survey::obstacle(i).is_none())
        {
            progress(format!(
                "image {step} {}",
                image.names.first().unwrap_or(&image.id)
            ));
            for layer in image.layers.iter().flatten() {
                if !images.layers.has(&layer.diff_id) {
                    images::add_layer(&images.layers, layer)?;
                }
            }
            let id = images.add(image.config.clone()).await?;
            for name in image
                .names
                .iter()
                .filter_map(|name| Reference::parse(name).ok())
            {
                images.name(&id, &name).await?;
            }
            ids.insert(&image.id, id);
        }
        cnm::import::store(&self.pontoon.join("network"), &docker.networks)?;
        for (step, container) in numbered(docker.containers.iter()) {
            let dir = self.container(&container.id);
            if let Some(layer) = docker.writable_layer(&container.id) {
                finish_transfer(&layer, &dir.join("upper"))?;
            }
            let (Some(layer), Some(image)) =
                (docker.movable_layer(container), ids.get(&container.image))
            else {
                continue;
            };
            progress(format!("container {step} {}", container.name));
            let running = journal.running.get(&container.id);
            let record =
                containers::convert(container, &images, image, &docker.containers, running)?;
            save(&store, &container.id, Some(&record)).await?;
            remove_dir(&dir);
            for folder in ["work", "rootfs"] {
                std::fs::create_dir_all(dir.join(folder))
                    .doing(format!("create {}", dir.display()))?;
            }
            set_mode(&dir, 0o710)?;
            let converted = logs::from_docker(&container.logs()?, &dir.join(LOG));
            converted.doing(format!("convert the log of {}", container.name))?;
            transfer(&layer, &dir.join("upper"))?;
        }
        store.close().await?;
        self.take_volumes(&docker, progress)
    }

    fn take_volumes(&self, docker: &Docker, progress: Progress<'_>) -> Result<()> {
        let (dockers, ours) = (self.dockers_volumes(), self.pontoon.join("volumes"));
        disk::create_dirs(&ours, 0o701).doing(format!("create {}", ours.display()))?;
        finish_transfers(&dockers, &ours)?;
        for (step, (name, volume)) in numbered(docker.volumes.iter()) {
            progress(format!("volume {step} {name}"));
            volumes::take(volume, &dockers.join(name), &ours.join(name))?;
        }
        // For backup scripts, and for containers that mount Docker's folder.
        let (path, aside) = (self.docker.join("volumes"), self.aside().join("volumes"));
        if !exists(&aside)
            && path.is_dir()
            && (path.is_symlink() || is_same_mount(&path, &self.docker))
        {
            rename(&path, &aside)?;
        }
        if !exists(&path) && exists(&aside) {
            std::os::unix::fs::symlink(&ours, &path).doing(format!("create {}", path.display()))?;
        }
        Ok(())
    }

    pub async fn undo(&self, journal: &Journal, progress: Progress<'_>) -> Result<()> {
        let (dockers, ours) = (self.docker.join("volumes"), self.pontoon.join("volumes"));
        if self.dockers_volumes() != dockers {
            disk::remove_file(&dockers, disk::Survives::PowerCut)
                .doing(format!("remove {}", dockers.display()))?;
            rename(&self.dockers_volumes(), &dockers)?;
        }
        finish_transfers(&dockers, &ours)?;
        finish_transfers(&ours, &dockers)?;
        let mut names = volumes::names(&ours);
        names.retain(|name| !journal.own_volumes.contains(name));
        for (step, name) in numbered(names.iter()) {
            progress(format!("volume {step} {name}"));
            volumes::give_back(&ours.join(name), &dockers.join(name))?;
        }
        let docker = self.read()?;
        let (store, loaded) = Records::open(&self.pontoon.join(STORE))?;
        let records: BTreeMap<_, _> = loaded.containers.into_iter().collect();
        let aside = docker_data::containers(&self.aside().join("containers"))?;
        for (step, container) in numbered(aside.iter()) {
            progress(format!("container {step} {}", container.name));
            let (id, dir) = (&container.id, self.container(&container.id));
            let layer = docker.writable_layer(id);
            if let Some(layer) = &layer {
                finish_transfer(layer, &dir.join("upper"))?;
                finish_transfer(&dir.join("upper"), layer)?;
                if let Some(record) = records.get(id).filter(|_| exists(&dir.join("upper"))) {
                    self.give_back(container, record, journal.running.contains_key(id))?;
                    transfer(&dir.join("upper"), layer)?;
                }
            }
            if exists(&dir.join("upper")) {
                return Err(Error::conflict(format!(
                    "Docker's place for the files of container {} is not found: give the same --from-containerd-root as for the move",
                    container.name
                )));
            }
            save(&store, id, None).await?;
            remove_dir(&dir);
            if layer.is_some_and(|layer| !exists(&layer)) {
                // It was removed since.
                remove_dir(&container.dir);
                Overlay2(&self.docker)
                    .folders_of(id)
                    .iter()
                    .for_each(|folder| remove_dir(folder));
            } else {
                rename(&container.dir, &self.docker.join("containers").join(id))?;
            }
        }
        for folder in [self.aside().join("containers"), self.aside()] {
            let _ = std::fs::remove_dir(folder);
        }
        store.close().await
    }

    /// Brings Docker's files of a container up to date: its log, its name, its restart policy, and whether a user has stopped it.
    fn give_back(&self, docker: &Container, record: &Record, was_running: bool) -> Result<()> {
        let what = format!("update Docker's files of container {}", record.name);
        if docker.host_config.log_config.r#type == "json-file" {
            let current = docker.dir.join(format!("{}-json.log", docker.id));
            logs::to_docker(
                &self.container(&docker.id).join(LOG),
                &docker.logs()?,
                &current,
            )
            .doing(&what)?;
        }
        let stopped = record.state.manually_stopped && !was_running;
        for (file, key, value) in [
            (
                "config.v2.json",
                "Name",
                serde_json::json!(format!("/{}", record.name)),
            ),
            ("config.v2.json", "HasBeenManuallyStopped", stopped.into()),
            (
                "hostconfig.json",
                "RestartPolicy",
                serde_json::json!(record.host_config.restart_policy),
            ),
        ] {
            let path = docker.dir.join(file);
            let json = std::fs::read(&path).doing(&what)?;
            let mut fields: serde_json::Map<_, _> = serde_json::from_slice(&json).doing(&what)?;
            if fields.insert(key.into(), value.clone()) != Some(value) {
                let json = serde_json::to_vec(&fields).doing(&what)?;
                disk::replace_file(&path, &json, 0o600, disk::Survives::PowerCut).doing(&what)?;
            }
        }
        Ok(())
    }
}

async fn save(store: &Records, id: &str, record: Option<&Record>) -> Result<()> {
    let value = record
        .map(Record::encode)
        .transpose()
        .doing("encode a container")?;
    store
        .write(vec![Write {
            table: CONTAINERS,
            key: id.to_owned(),
            value,
        }])
        .await
}
