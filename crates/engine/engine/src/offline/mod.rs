//! Reads and writes the engine's data root while no daemon runs, for the crate `migrate`.

mod checks;
mod layers;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use engine_types::{Error, Result};
use image_name::Reference;

pub use self::checks::{check_container, check_image, check_volume, familiar_name};
pub use self::layers::{Layer, LayerTar, TarPart, has_layer, tar_size};
use crate::database::{CONTAINERS, IMAGES, REFERENCES, Records, STORE, Write};
use crate::error::Doing;
pub use crate::files::directory::remove_dir;
use crate::image::store::Images;
pub use crate::log::config::file_name as log_name;
use crate::log::files::LogFiles;
pub use crate::log::line::parse as parse_log_line;
pub use crate::model::legacy_link::parse as parse_link;
pub use crate::model::mount::{ContainerMount, Submounts};
pub use crate::model::record::{Record, State};
pub use crate::plugin::store::{PluginFolder, PluginRecord};
pub use crate::volume::mount_request::{tmpfs, tmpfs_mount};
pub use crate::volume::names::{
    check as check_volume_name, folder_name as volume_folder, volume_name,
};
pub use crate::volume::store::{
    DRIVER as VOLUME_DRIVER, LABELS as VOLUME_LABELS, OPTIONS as VOLUME_OPTIONS,
};
use crate::volume::used::UsedStorage;

/// The engine's database and layers.
pub struct Store {
    records: Arc<Records>,
    images: Images,
    /// The containers by id, as they were when the store was opened.
    pub containers: BTreeMap<String, Record>,
}

/// The path of the database, which a running daemon keeps locked.
pub fn database(data_root: &Path) -> PathBuf {
    data_root.join(STORE)
}

/// The files of the log at `path`, the oldest first. Some may end in `.gz`.
pub fn log_files(path: &Path) -> std::io::Result<Vec<PathBuf>> {
    Ok(LogFiles::new(path.to_owned()).list()?.paths())
}

/// Forgets that containers have used a volume, which leaves the data root.
pub fn forget_volume(data_root: &Path, name: &str) -> Result<()> {
    UsedStorage::new(data_root).forget_volume(name)
}

impl Store {
    /// Opens or creates the store, runs `work`, and closes the store again, after an error too.
    pub async fn with<T, E: From<Error>>(
        data_root: &Path,
        work: impl AsyncFnOnce(&Self) -> std::result::Result<T, E>,
    ) -> std::result::Result<T, E> {
        crate::startup::check_store_is_present(data_root)?;
        let (records, loaded) = Records::open(&database(data_root))?;
        let records = Arc::new(records);
        let run = async {
            let store = Self {
                images: Images::open(data_root, records.clone(), loaded.images, loaded.references)?,
                records: records.clone(),
                containers: loaded.containers.into_iter().collect(),
            };
            work(&store).await
        };
        let result = run.await;
        let closed = records.close().await;
        let value = result?;
        closed?;
        Ok(value)
    }

    /// Stores a container's record, or removes it.
    pub async fn set_container(&self, id: &str, record: Option<&Record>) -> Result<()> {
        let value = record.map(Record::encode).transpose();
        let write = Write {
            table: CONTAINERS,
            key: id.to_owned(),
            value: value.doing("encode a container")?,
        };
        self.records.write(vec![write]).await
    }

    /// The tags and digests of each image, by its id. The steps of builds are left out, as in a listing.
    pub fn images(&self) -> BTreeMap<String, Vec<String>> {
        let parents = self.images.parents();
        let all = self.images.all().into_iter();
        let all = all.filter(|image| {
            image.step.is_none() || !parents.contains(&image.id) || self.images.is_named(&image.id)
        });
        all.map(|image| (image.id.clone(), self.names(&image.id)))
            .collect()
    }

    fn names(&self, id: &str) -> Vec<String> {
        [self.images.references(id), self.images.digests(id)].concat()
    }

    pub fn unpack_layer(&self, diff_id: &str, tar: std::fs::File) -> Result<()> {
        self.images.layers.add(tar, Some(diff_id)).map(drop)
    }

    /// Adds a layer whose files `fill` puts at the path that it gets.
    pub fn adopt_layer(
        &self,
        diff_id: &str,
        tar: LayerTar,
        fill: impl FnOnce(&Path) -> Result<()>,
    ) -> Result<()> {
        layers::adopt(&self.images.layers, diff_id, tar, fill)
    }

    /// Stores an image by its configuration. Its layers must be stored already.
    pub async fn add_image(
        &self,
        config: &str,
        names: impl Iterator<Item = &String>,
    ) -> Result<()> {
        let id = self.images.add(config.to_owned()).await?;
        for name in names {
            self.images.name(&id, &Reference::parse(name)?).await?;
        }
        Ok(())
    }

    /// Fills in the parts of a record that come from the image that it names.
    pub fn add_image_to(&self, record: &mut Record) -> Result<()> {
        let file = self.images.find(&record.image_id)?.parsed()?;
        let own = record.config.labels.clone().unwrap_or_default();
        let mut labels = file.config.and_then(|c| c.labels).unwrap_or_default();
        labels.retain(|key, value| own.get(key) == Some(value));
        record.image_labels = labels.into_keys().collect();
        record.layers = file.rootfs.diff_ids;
        Ok(())
    }

    /// Removes those of the images that no container uses, and all layers that nothing needs.
    pub async fn remove_unused_images(&self, ids: &[String]) -> Result<()> {
        let mut used = Vec::new();
        let mut layers = std::collections::BTreeSet::new();
        for record in self.containers.values() {
            used.push(&record.image_id);
            used.extend(record.mounts.iter().map(|mount| &mount.point.source));
            layers.extend(record.layers.iter().cloned());
            layers.extend(record.mounts.iter().flat_map(|mount| mount.layers.clone()));
        }
        let removal = |table, key| Write {
            table,
            key,
            value: None,
        };
        let mut writes = Vec::new();
        for image in self.images.all() {
            if ids.contains(&image.id) && !used.contains(&&image.id) {
                let names = self.names(&image.id).into_iter();
                writes.extend(names.map(|name| removal(REFERENCES, name)));
                writes.push(removal(IMAGES, image.id.clone()));
            } else {
                layers.extend(image.parsed()?.rootfs.diff_ids);
            }
        }
        self.records.write(writes).await?;
        self.images.layers.sweep(&layers);
        crate::files::trash::wait();
        Ok(())
    }
}
