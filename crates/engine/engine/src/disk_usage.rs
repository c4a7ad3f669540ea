//! Measures images and volumes for `docker system df`.

use std::collections::{BTreeMap, BTreeSet};

use engine_types::{Filters, Result, image};
use serde_json::{Value, json};

use crate::engine::Engine;
use crate::files::tree;

impl Engine {
    /// The size of all layers, and the images with the size that each shares with others.
    pub async fn image_usage(&self) -> Result<(u64, Value)> {
        let mut images = self.images(false, &Filters::default()).await?;
        let total = self.add_shared_sizes(&mut images)?;
        Ok((total, json!(images)))
    }

    /// Sets the size that each image shares with any other. Returns the size of all layers.
    pub fn add_shared_sizes(&self, images: &mut [image::Summary]) -> Result<u64> {
        let store = &self.inner.images;
        let mut users: BTreeMap<String, usize> = BTreeMap::new();
        let parents = store.parents();
        for image in store.all() {
            // It is not listed, and its child has all its layers.
            if parents.contains(&image.id) && !store.is_named(&image.id) {
                continue;
            }
            for layer in BTreeSet::from_iter(image.parsed()?.rootfs.diff_ids) {
                *users.entry(layer).or_default() += 1;
            }
        }
        let size = |layer: &String| store.layers.meta(layer).map_or(0, |meta| meta.content_size);
        for image in images {
            // The image may have been removed since it was listed.
            let Ok(stored) = store.find(&image.id) else {
                continue;
            };
            let layers = stored.parsed()?.rootfs.diff_ids;
            let shared = layers.iter().filter(|&layer| users.get(layer) > Some(&1));
            image.shared_size =
                i64::try_from(shared.map(size).fold(0, u64::saturating_add)).unwrap_or(i64::MAX);
        }
        Ok(users.keys().map(size).fold(0, u64::saturating_add))
    }

    /// The volumes, each with its size and the number of its users.
    pub async fn volume_usage(&self) -> Result<Value> {
        let volumes = self.volumes(&Filters::default()).await?.volumes;
        let counts = self.inner.volume_user_counts();
        let mut rows = Vec::new();
        for volume in volumes {
            // Options may mount a disk or a remote file system, which is not this host's data.
            let size = match volume.options {
                None => i64::try_from(tree::measure(volume.mountpoint.clone().into()).await),
                Some(_) => Ok(-1),
            };
            let users = counts.get(&volume.name).copied().unwrap_or(0);
            let mut row = json!(volume);
            row["UsageData"] = json!({"Size": size.unwrap_or(i64::MAX), "RefCount": users});
            rows.push(row);
        }
        Ok(Value::Array(rows))
    }
}
