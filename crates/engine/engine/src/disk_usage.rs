//! `docker system df`.

use std::collections::{BTreeMap, BTreeSet};

use engine_types::{Error, Filters, Result};
use serde_json::{Value, json};

use crate::engine::Engine;
use crate::files::tree;

const KINDS: [&str; 4] = ["build-cache", "container", "image", "volume"];

impl Engine {
    /// Measures objects of the given kinds; all of them if none is given.
    pub async fn disk_usage(&self, kinds: &[String]) -> Result<Value> {
        if let Some(unknown) = kinds.iter().find(|kind| !KINDS.contains(&kind.as_str())) {
            return Err(Error::invalid(format!("unknown object type: {unknown}")));
        }
        let wants = |kind: &str| kinds.is_empty() || kinds.iter().any(|k| k == kind);
        let mut usage = json!({"LayersSize": 0, "Images": null, "Containers": null, "Volumes": null, "BuildCache": null});
        if wants("image") {
            let (total, images) = self.image_usage().await?;
            usage["LayersSize"] = json!(total);
            usage["Images"] = images;
        }
        if wants("container") {
            usage["Containers"] = json!(self.list(true, None, true, &Filters::default()).await?);
        }
        if wants("volume") {
            usage["Volumes"] = self.volume_usage().await?;
        }
        if wants("build-cache") {
            usage["BuildCache"] = self.build_cache_usage().await.into();
        }
        Ok(usage)
    }

    /// The size of all layers, and the images with the size that each shares with others.
    async fn image_usage(&self) -> Result<(u64, Value)> {
        let store = &self.inner.images;
        let mut users: BTreeMap<String, usize> = BTreeMap::new();
        for image in store.all() {
            for layer in BTreeSet::from_iter(image.parsed()?.rootfs.diff_ids) {
                *users.entry(layer).or_default() += 1;
            }
        }
        let size = |layer: &String| store.layers.meta(layer).map_or(0, |meta| meta.content_size);
        let mut images = self.images(true, &Filters::default()).await?;
        for image in &mut images {
            let layers = store.find(&image.id)?.parsed()?.rootfs.diff_ids;
            let shared = layers.iter().filter(|&layer| users.get(layer) > Some(&1));
            image.shared_size =
                i64::try_from(shared.map(size).fold(0, u64::saturating_add)).unwrap_or(i64::MAX);
        }
        Ok((
            users.keys().map(size).fold(0, u64::saturating_add),
            json!(images),
        ))
    }

    async fn volume_usage(&self) -> Result<Value> {
        let volumes = self.volumes(&Filters::default()).await?;
        let mut rows = Vec::new();
        for volume in volumes {
            // Options may mount a disk or a remote file system, which is not this host's data.
            let size = match volume.options {
                None => i64::try_from(tree::measure(volume.mountpoint.clone().into()).await),
                Some(_) => Ok(-1),
            };
            let users = self.inner.volume_users(&volume.name).len();
            let mut row = json!(volume);
            row["UsageData"] = json!({"Size": size.unwrap_or(i64::MAX), "RefCount": users});
            rows.push(row);
        }
        Ok(Value::Array(rows))
    }
}
