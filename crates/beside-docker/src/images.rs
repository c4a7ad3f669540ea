//! Keeps the labels of the containers' images. With containerd's store, Docker drops an image when its tag is built again.

use std::path::{Path, PathBuf};

use disk::Survives;
use disk::json::{self, Record};
use engine_types::container::Summary;
use engine_types::{Error, Result};
use plugin_server::requests::check_id;
use policy::Labels;
use serde::{Deserialize, Serialize};
use tracing::warn;

use crate::container::Container;
use crate::docker::{Docker, optional};

#[derive(Serialize, Deserialize)]
struct Image {
    labels: Labels,
}

impl Record for Image {
    const FORMAT: u32 = 1;
}

#[derive(Clone)]
pub struct Images {
    dir: PathBuf,
    docker: Docker,
}

impl Images {
    pub fn new(data_root: &Path, docker: Docker) -> Self {
        let dir = data_root.join("docker-images");
        Self { dir, docker }
    }

    fn path(&self, image: &str) -> Result<PathBuf> {
        let digest = check_id(image.trim_start_matches("sha256:"))?;
        Ok(self.dir.join(format!("{digest}.json")))
    }

    /// Returns `None` if the image has gone before this service could read it.
    pub async fn labels(&self, container: &Container) -> Result<Option<Labels>> {
        if container.config.labels.is_empty() {
            return Ok(Some(Labels::new()));
        }
        let path = self.path(&container.image)?;
        let file = path.clone();
        let stored = tokio::task::spawn_blocking(move || json::load(&file)).await;
        if let Ok(Ok(Some(Image { labels }))) = stored {
            return Ok(Some(labels));
        }
        let request = format!("/images/{}/json", container.image);
        let Some(image) = optional(self.docker.get::<Container>(&request).await)? else {
            return Ok(None);
        };
        let images = self.clone();
        let labels = image.config.labels.clone();
        boxed::spawn(async move {
            if let Err(error) = images.add(path, Image { labels }).await {
                warn!(%error, "cannot store the labels of an image");
            }
        });
        Ok(Some(image.config.labels))
    }

    /// Also removes the records that no container needs.
    async fn add(&self, path: PathBuf, image: Image) -> Result<()> {
        let dir = self.dir.clone();
        let save = move || {
            disk::create_dirs(&dir, 0o700)?;
            json::save(&path, &image, Survives::PowerCut)?;
            let files = std::fs::read_dir(&dir)?.flatten().map(|entry| entry.path());
            let records = files.filter(|file| file.extension().is_some_and(|end| end == "json"));
            std::io::Result::Ok(Vec::from_iter(records))
        };
        let saved = tokio::task::spawn_blocking(save)
            .await
            .map_err(Error::system)?;
        let mut unused = saved.map_err(Error::system)?;
        for container in self
            .docker
            .get::<Vec<Summary>>("/containers/json?all=1")
            .await?
        {
            let used = self.path(&container.image_id)?;
            unused.retain(|file| *file != used);
        }
        for file in unused {
            disk::remove_file(&file, Survives::Crash).map_err(Error::system)?;
        }
        Ok(())
    }
}
