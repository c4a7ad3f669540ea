//! Gives the engine's images to BuildKit, and takes the new one from it.

use std::fs::File;
use std::io::BufWriter;

use async_trait::async_trait;
use buildkit::{Chunks, Image};
use bytes::Bytes;
use engine::Engine;
use engine::toolkit::{Doing, ImageStore, NamedImage, blocking};
use engine_types::{Error, Result};
use image_name::Reference;
use registry::Platform;
use tokio::sync::OwnedRwLockReadGuard;

/// The engine as the crate `buildkit` sees it.
pub(super) struct ImageSource(pub Engine);

/// The access of one build to the engine's images.
struct Images {
    engine: Engine,
    store: ImageStore,
    kept_layers: Option<OwnedRwLockReadGuard<()>>,
}

#[async_trait]
impl buildkit::Engine for ImageSource {
    async fn images(&self) -> Box<dyn buildkit::Images> {
        let store = ImageStore::new(&self.0);
        Box::new(Images {
            engine: self.0.clone(),
            kept_layers: Some(store.keep_layers().await),
            store,
        })
    }
}

/// Removes the layers of images that were removed meanwhile, and of builds that failed.
impl Drop for Images {
    fn drop(&mut self) {
        self.kept_layers = None;
        let store = self.store.clone();
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            runtime.spawn(boxed::future(
                async move { store.remove_unused_layers().await },
            ));
        }
    }
}

#[async_trait]
impl buildkit::Images for Images {
    async fn list(&self, platform: Platform) -> Result<Vec<Image>> {
        let store = self.store.clone();
        let images = blocking(move || store.named(&platform)).await?;
        let convert = |NamedImage { names, manifest }| Image { names, manifest };
        Ok(images.into_iter().map(convert).collect())
    }

    fn config(&self, id: &str) -> Option<Bytes> {
        self.store.config(id).map(Bytes::from)
    }

    fn layer_size(&self, diff_id: &str) -> Option<u64> {
        self.store.layer_size(diff_id)
    }

    async fn open_layer(&self, diff_id: &str) -> Result<File> {
        let store = self.store.clone();
        let temp_dir = self.engine.temp_dir().to_owned();
        let diff_id = diff_id.to_owned();
        blocking(move || {
            let what = "copy a layer for BuildKit";
            let file = tempfile::tempfile_in(temp_dir).doing(what)?;
            let mut out = BufWriter::with_capacity(1 << 20, file);
            store.write_layer(&diff_id, &mut out)?;
            out.into_inner().doing(what)
        })
        .await
    }

    async fn add_layer(&self, diff_id: &str, tar: Chunks) -> Result<()> {
        let store = self.store.clone();
        let diff_id = diff_id.to_owned();
        blocking(move || store.add_layer(&diff_id, tar)).await
    }

    async fn add_image(&self, config: Bytes, tags: &[&str]) -> Result<()> {
        let what = "store the built image";
        let tags = tags
            .iter()
            .map(|tag| Reference::parse(tag))
            .collect::<Result<Vec<_>>>()?;
        let config = String::from_utf8(config.into()).doing(what)?;
        if let Some(missing) = self.store.missing_layer(&config).doing(what)? {
            return Err(Error::system(format!(
                "{what}: BuildKit has not sent the layer {missing:.100}"
            )));
        }
        self.store.add(config, &tags).await?;
        Ok(())
    }
}
