//! Reads and adds images, layer by layer.

use std::io::Write;
use std::path::PathBuf;

use engine_types::{Error, Result};
use image_name::{Reference, canonical};
use registry::Platform;
use tokio::sync::OwnedRwLockReadGuard;

use crate::archive::chunks::{ChunkReader, Chunks};
use crate::engine::Engine;
use crate::image::save;
use crate::image::store::Images;
use crate::model::image::ImageFile;

/// A handle on the engine's images. The methods that read or write layers block.
#[derive(Clone)]
pub struct ImageStore {
    pub(super) engine: Engine,
}

pub struct NamedImage {
    /// Full names, each with a tag or a digest: `docker.io/library/busybox:1`.
    pub names: Vec<String>,
    /// An OCI manifest with uncompressed layers.
    pub manifest: String,
}

impl ImageStore {
    pub fn new(engine: &Engine) -> Self {
        Self {
            engine: engine.clone(),
        }
    }

    pub(super) fn images(&self) -> &Images {
        &self.engine.inner.images
    }

    /// Returns the id of the image with this name, id or unique id prefix.
    pub fn find(&self, name: &str) -> Result<String> {
        Ok(self.images().find(name)?.id.clone())
    }

    /// Lists the images that run on `platform` and have a name.
    pub fn named(&self, platform: &Platform) -> Result<Vec<NamedImage>> {
        let images = self.images();
        let mut found = Vec::new();
        for image in images.all() {
            let file = image.parsed()?;
            let names = [images.references(&image.id), images.digests(&image.id)].concat();
            if names.is_empty() || !file.fits(platform) {
                continue;
            }
            let (_, manifest) = save::oci_manifest(images, &image, &file.rootfs.diff_ids)?;
            let names = names.iter().map(|name| canonical(name)).collect();
            found.push(NamedImage { names, manifest });
        }
        Ok(found)
    }

    /// Returns the configuration file of the image with exactly this id.
    pub fn config(&self, id: &str) -> Option<String> {
        let image = self.images().find(id).ok()?;
        (image.id == id).then(|| image.file.clone())
    }

    /// Returns the folders of an image's layers, the top layer first.
    pub fn layer_folders(&self, id: &str) -> Result<Vec<PathBuf>> {
        let file = self.images().find(id)?.parsed()?;
        Ok(self.images().layers.stack(&file.rootfs.diff_ids))
    }

    /// Returns the length of a layer's tar, if the engine has the layer.
    pub fn layer_size(&self, diff_id: &str) -> Option<u64> {
        Some(self.images().layers.meta(diff_id).ok()?.tar_size)
    }

    /// Writes a layer's tar.
    pub fn write_layer(&self, diff_id: &str, out: &mut impl Write) -> Result<()> {
        self.images().layers.write_tar(diff_id, out)
    }

    /// Keeps all layers while the guard lives. Hold it from adding a layer until its image is
    /// added.
    pub async fn keep_layers(&self) -> OwnedRwLockReadGuard<()> {
        self.images().removals.clone().read_owned().await
    }

    /// Keeps the images for whose id `user` names a user, such as `service web`: only a forced
    /// removal by id deletes them. Only the first call counts.
    pub fn keep_images(&self, user: impl Fn(&str) -> Option<String> + Send + Sync + 'static) {
        self.images().other_user.get_or_init(|| Box::new(user));
    }

    /// Removes the layers that no image or container uses. Does nothing while layers are kept.
    pub async fn remove_unused_layers(&self) -> Result<()> {
        self.engine.sweep_layers().await?;
        Ok(())
    }

    /// Stores a layer. Its tar must have the digest `diff_id`.
    pub fn add_layer(&self, diff_id: &str, tar: Chunks) -> Result<()> {
        self.images()
            .layers
            .add(ChunkReader::new(tar), Some(diff_id))?;
        Ok(())
    }

    /// Checks an image's configuration file. Returns the first of its layers that the engine lacks.
    pub fn missing_layer(&self, config: &str) -> Result<Option<String>> {
        let file = ImageFile::parse_new(config).map_err(Error::invalid)?;
        let is_missing = |id: &String| !registry::is_digest(id) || !self.images().layers.has(id);
        Ok(file.rootfs.diff_ids.into_iter().find(is_missing))
    }

    /// Gives an image a name, which may have a registry's digest.
    pub async fn name(&self, id: &str, reference: &Reference) -> Result<()> {
        self.images().name(id, reference).await.map(drop)
    }

    /// Stores and tags an image whose layers are stored already. Returns its id.
    pub async fn add(&self, config: String, tags: &[Reference]) -> Result<String> {
        let id = self.images().add(config).await?;
        self.tag(&id, tags).await?;
        Ok(id)
    }

    pub async fn tag(&self, id: &str, tags: &[Reference]) -> Result<()> {
        for tag in tags {
            let name = self.images().tag(id, tag).await?;
            self.engine.image_event("tag", id, Some(name));
        }
        Ok(())
    }
}
