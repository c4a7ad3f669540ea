//! `docker diff`, and `docker commit`, which makes an image of a container's changes.

use std::sync::Arc;

use engine_types::container::Config;
use engine_types::{Error, ErrorKind, Result, Time};
use image_name::Reference;
use serde::Serialize;

use crate::container::image_defaults::merge;
use crate::engine::{Engine, Inner};
use crate::error::{Doing, blocking};
use crate::files::diff;
use crate::image::changes;
use crate::image::layers::MAX_LAYERS;
use crate::model::image::{History, ImageFile};
use crate::state::container::Container;

/// Parameters of `docker commit`.
#[derive(Clone, Debug, Default)]
pub struct CommitOptions {
    /// Name of the image, or empty.
    pub reference: String,
    pub author: String,
    pub comment: String,
    /// Dockerfile instructions that change the configuration.
    pub changes: Vec<String>,
    /// Freeze the container's processes meanwhile, so that no file is half written.
    pub pause: bool,
}

/// A line of `docker diff`.
#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct Change {
    path: String,
    kind: u8,
}

impl Engine {
    /// Lists the files that differ from the container's image, in Docker's JSON.
    pub async fn changes(&self, id: &str) -> Result<Vec<Change>> {
        let container = self.inner.containers.find(id)?;
        let upper = self.inner.data_dir(&container.id).join("upper");
        let lower = container.with(|record| self.inner.lower_layers(&container.id, record));
        let what = format!("compare container {} with its image", container.id);
        blocking(move || {
            // A container that has never been started has no folder with mount points yet.
            let lower: Vec<_> = lower.into_iter().filter(|dir| dir.exists()).collect();
            let changes = diff::changes(&upper, &lower).doing(what)?;
            let changes = changes.into_iter().map(|(path, kind)| Change {
                path: format!("/{}", path.to_string_lossy()),
                kind: kind as u8,
            });
            Ok(changes.collect())
        })
        .await
    }

    /// Creates an image from a container: the container's image, and a layer with its changes. `config` replaces the container's
    /// configuration. Returns the image's id.
    pub async fn commit(
        &self,
        id: &str,
        config: Option<Config>,
        options: CommitOptions,
    ) -> Result<String> {
        let inner = &self.inner;
        let container = inner.containers.find(id)?;
        let reference = match options.reference.as_str() {
            "" => None,
            name => Some(Reference::parse(name)?),
        };
        let own = container.with(|record| record.config.clone());
        let mut config = config.unwrap_or_else(|| own.clone());
        for change in &options.changes {
            changes::apply(&mut config, own.env.as_deref().unwrap_or_default(), change)?;
        }
        merge(&mut config, &own);
        // Until the image is stored, nothing shows that it needs its layers.
        let _images = inner.images.removals.read().await;
        let mut file = inner.base(&container)?;
        if options.pause {
            self.freeze(&container).await?;
        }
        let layer = inner.clone().add_layer(container.clone()).await;
        self.thaw(&container).await;
        let layer = layer?;
        let now = Time::now();
        file.history.push(History {
            author: options.author.clone(),
            created: Some(now.clone()),
            created_by: own.cmd.unwrap_or_default().join(" "),
            comment: options.comment.clone(),
            empty_layer: layer.is_none(),
        });
        file.rootfs.diff_ids.extend(layer);
        file.created = Some(now);
        file.author = options.author;
        file.comment.clone_from(&options.comment);
        file.config = Some(config);
        let image = inner
            .images
            .add(serde_json::to_string(&file).doing("describe the image")?)
            .await?;
        let mut name = String::new();
        if let Some(reference) = reference {
            name = inner.images.tag(&image, &reference).await?;
        }
        let event = [
            ("comment", options.comment),
            ("imageID", image.clone()),
            ("imageRef", name),
        ];
        inner.event(&container, "commit", &event);
        Ok(image)
    }
}

/// File in the bundle of a container that is paused for a commit only.
const FROZEN: &str = "frozen";

impl Engine {
    /// Pauses a container for a commit, unless it is not running or paused already.
    async fn freeze(&self, container: &Container) -> Result<()> {
        if container.process().is_none() || container.with(|record| record.state.paused) {
            return Ok(());
        }
        let mark = self.inner.bundle(&container.id).join(FROZEN);
        std::fs::write(&mark, "").doing("pause the container")?;
        let paused = self.pause(&container.id, true).await;
        if paused.is_err() {
            let _ = std::fs::remove_file(&mark);
        }
        match paused {
            // It has exited or was paused just now.
            Err(error) if error.kind == ErrorKind::Conflict => Ok(()),
            other => other,
        }
    }

    /// Resumes a container that is paused for a commit, also if the daemon died during that.
    pub(crate) async fn thaw(&self, container: &Container) {
        let mark = self.inner.bundle(&container.id).join(FROZEN);
        if !mark.exists() {
            return;
        }
        let Ok(_lock) = container.lock_lifecycle().await else {
            return;
        };
        let runtime = container.with(|record| record.host_config.runtime.clone());
        let resume = ["resume", &container.id];
        if let Err(error) = self.inner.runtimes.run(&runtime, &resume).await {
            // A user may have resumed or stopped it meanwhile.
            tracing::info!(id = container.id, %error, "container was not resumed after a commit");
        }
        let _ = std::fs::remove_file(&mark);
        container.change(|record| record.state.paused = false);
        self.inner.save_soon(container);
        self.inner.event(container, "unpause", &[]);
    }
}

impl Inner {
    /// The configuration file of the image that the container was created from.
    fn base(&self, container: &Container) -> Result<ImageFile> {
        let (image, layers) = container.with(|r| (r.image_id.clone(), r.layers.clone()));
        if layers.len() >= MAX_LAYERS {
            return Err(Error::invalid(format!(
                "the image of container {} has {} layers already, which is the maximum: use docker export and docker import",
                container.id,
                layers.len()
            )));
        }
        let mut file = match self.images.find(&image) {
            Ok(image) => image.parsed()?,
            // The image was removed by force. Its layers are still here.
            Err(_) => ImageFile {
                architecture: registry::Platform::host().architecture,
                os: "linux".to_owned(),
                history: vec![History::default(); layers.len()],
                ..ImageFile::default()
            },
        };
        file.rootfs.r#type = "layers".to_owned();
        file.rootfs.diff_ids = layers;
        file.parent = image;
        Ok(file)
    }

    /// Stores the container's changes as a layer. Returns its diff id, or `None` if there are no changes.
    pub(crate) async fn add_layer(
        self: Arc<Self>,
        container: Arc<Container>,
    ) -> Result<Option<String>> {
        blocking(move || {
            let upper = self.data_dir(&container.id).join("upper");
            let layer = self.images.layers.add_changes(&upper)?;
            if container.with(|record| record.state.removing) {
                return Err(Error::conflict(format!(
                    "container {} is being removed",
                    container.id
                )));
            }
            Ok(layer)
        })
        .await
    }
}
