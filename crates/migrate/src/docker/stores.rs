//! Docker's two image stores behind one type.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use engine_types::Result;
use serde::{Deserialize, Serialize};

use super::containerd::Containerd;
use super::images::Image;
use super::overlay2::Overlay2;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Store {
    Overlay2,
    /// containerd's store, with the root of that containerd.
    Containerd(PathBuf),
}

impl Store {
    /// The storage driver that `docker info` and the containers' records name.
    pub fn driver(&self) -> &'static str {
        match self {
            Self::Overlay2 => "overlay2",
            Self::Containerd(_) => "overlayfs",
        }
    }
}

#[derive(Default)]
pub struct Stores {
    /// The images by id.
    pub images: BTreeMap<String, Image>,
    overlay2: Option<PathBuf>,
    containerds: Vec<Containerd>,
}

impl Stores {
    pub fn open(root: &Path, stores: &[Store]) -> Result<Self> {
        let mut all = Self::default();
        let mut images = Vec::new();
        for store in stores {
            if let Store::Containerd(root) = store {
                let containerd = Containerd::open(root)?;
                images.extend(containerd.images()?);
                all.containerds.push(containerd);
            } else {
                images.extend(Overlay2(root).images()?);
                all.overlay2 = Some(root.to_owned());
            }
        }
        all.images = images
            .into_iter()
            .map(|image| (image.id.clone(), image))
            .collect();
        Ok(all)
    }

    /// The place of a container's writable layer, whether the layer is there now or not.
    pub fn writable_layer(&self, id: &str) -> Option<PathBuf> {
        let own = self
            .overlay2
            .as_ref()
            .and_then(|root| Overlay2(root).writable_layer(id));
        own.or_else(|| {
            self.containerds
                .iter()
                .find_map(|store| store.writable_layer(id))
        })
    }
}
