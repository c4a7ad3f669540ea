//! Keeps an image's layers on disk while they are read, even if the image is removed meanwhile.

use std::sync::Arc;

use engine_types::Result;

use crate::engine::Engine;
use crate::image::store::no_such_image;
use crate::model::image::Image;

/// Keeps the layers of some images until it is dropped. It holds no lock, so other layers can be
/// removed however slow the reader is.
pub(crate) struct PinnedLayers {
    engine: Engine,
    images: Vec<Arc<Image>>,
}

impl PinnedLayers {
    /// Fails if one of the images has been removed since it was looked up.
    pub fn new(engine: &Engine, images: Vec<Arc<Image>>) -> Result<Self> {
        let mut state = engine.inner.images.state.lock();
        if let Some(gone) = images.iter().find(|i| !state.images.contains_key(&i.id)) {
            return Err(no_such_image(&gone.id));
        }
        state.pinned.extend_from_slice(&images);
        Ok(Self {
            engine: engine.clone(),
            images,
        })
    }
}

impl Drop for PinnedLayers {
    fn drop(&mut self) {
        let mut state = self.engine.inner.images.state.lock();
        let mut needs_sweep = false;
        for image in &self.images {
            if let Some(index) = state.pinned.iter().position(|i| i.id == image.id) {
                state.pinned.swap_remove(index);
            }
            needs_sweep |= !state.images.contains_key(&image.id);
        }
        drop(state);
        if needs_sweep && tokio::runtime::Handle::try_current().is_ok() {
            self.engine.sweep_layers_soon();
        }
    }
}
