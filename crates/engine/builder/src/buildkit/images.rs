//! Gives the engine's images to BuildKit, and takes the new one from it.

use std::fs::File;
use std::io::{BufWriter, Write as _};

use async_trait::async_trait;
use buildkit::{Chunks, Image};
use bytes::Bytes;
use engine_types::{Error, Result};
use registry::Platform;
use tokio::sync::OwnedRwLockReadGuard;

use crate::archive::chunks::ChunkReader;
use crate::engine::Engine;
use crate::error::{Doing, blocking};
use crate::image::file::ImageFile;
use crate::image::reference::{Reference, canonical, repository};
use crate::image::save::oci_manifest;

struct Images {
    engine: Engine,
    removals: Option<OwnedRwLockReadGuard<()>>,
}

#[async_trait]
impl buildkit::Engine for Engine {
    async fn images(&self) -> Box<dyn buildkit::Images> {
        Box::new(Images {
            engine: self.clone(),
            removals: Some(self.inner.images.removals.clone().read_owned().await),
        })
    }
}

/// Removes the layers of images that were removed meanwhile, and of builds that failed.
impl Drop for Images {
    fn drop(&mut self) {
        self.removals = None;
        let engine = self.engine.clone();
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            runtime.spawn(async move { engine.sweep_layers().await });
        }
    }
}

#[async_trait]
impl buildkit::Images for Images {
    async fn list(&self, platform: Platform) -> Result<Vec<Image>> {
        let inner = self.engine.inner.clone();
        blocking(move || {
            let (images, mut found) = (&inner.images, Vec::new());
            for image in images.all() {
                let file = image.parsed()?;
                let names = [images.references(&image.id), images.digests(&image.id)].concat();
                if names.is_empty() || !file.fits(&platform) {
                    continue;
                }
                let full =
                    |name: &String| canonical(repository(name)) + &name[repository(name).len()..];
                found.push(Image {
                    names: names.iter().map(full).collect(),
                    manifest: oci_manifest(images, &image, &file.rootfs.diff_ids)?.1,
                });
            }
            Ok(found)
        })
        .await
    }

    fn config(&self, id: &str) -> Option<Bytes> {
        let image = self.engine.inner.images.find(id).ok();
        image
            .filter(|image| image.id == id)
            .map(|image| image.file.clone().into())
    }

    fn layer_size(&self, diff_id: &str) -> Option<u64> {
        Some(self.engine.inner.images.layers.meta(diff_id).ok()?.tar_size)
    }

    async fn open_layer(&self, diff_id: &str) -> Result<File> {
        let (inner, diff_id) = (self.engine.inner.clone(), diff_id.to_owned());
        blocking(move || {
            let what = "copy a layer for BuildKit";
            let file = tempfile::tempfile_in(&inner.tmp).doing(what)?;
            let mut out = BufWriter::with_capacity(1 << 20, &file);
            inner.images.layers.write_tar(&diff_id, &mut out)?;
            out.flush().doing(what)?;
            drop(out);
            Ok(file)
        })
        .await
    }

    async fn add_layer(&self, diff_id: &str, tar: Chunks) -> Result<()> {
        let (layers, diff_id) = (self.engine.inner.images.layers.clone(), diff_id.to_owned());
        blocking(move || layers.add(ChunkReader::new(tar), Some(&diff_id)).map(drop)).await
    }

    async fn add_image(&self, config: Bytes, tags: &[&str]) -> Result<()> {
        let what = "store the built image";
        let images = &self.engine.inner.images;
        let tags = tags
            .iter()
            .map(|tag| Reference::parse(tag))
            .collect::<Result<Vec<_>>>()?;
        let config = String::from_utf8(config.into()).doing(what)?;
        let layers = ImageFile::parse_new(&config).doing(what)?.rootfs.diff_ids;
        if let Some(missing) = layers
            .iter()
            .find(|id| !registry::is_digest(id) || !images.layers.has(id))
        {
            return Err(Error::system(format!(
                "{what}: BuildKit has not sent the layer {missing:.100}"
            )));
        }
        let id = images.add(config).await?;
        for tag in &tags {
            let name = images.tag(&id, tag).await?;
            self.engine.image_event("tag", &id, Some(name));
        }
        Ok(())
    }
}
