//! Makes an image of each step of a build, and finds the images of earlier builds' steps.

use std::path::Path;
use std::sync::Arc;

use engine_types::container::Config;
use engine_types::{Error, Result, Time};
use parking_lot::Mutex;
use registry::Platform;
use tokio::sync::OwnedRwLockReadGuard;

use super::images::ImageStore;
use crate::archive::pack;
use crate::error::{Doing, blocking};
use crate::files::directory::{TempFolder, set_mode};
use crate::files::overlay;
use crate::files::root::Root;
use crate::image::layers::MAX_LAYERS;
use crate::model::image::{History, ImageFile};

/// An instruction of a Dockerfile, with all that decides about its result.
pub struct Step {
    /// `None` after `FROM scratch`.
    pub parent: Option<String>,
    /// It counts only without a parent.
    pub platform: Platform,
    /// The command in the image's history.
    pub command: Vec<String>,
    pub author: String,
    /// The configuration after the step.
    pub config: Config,
    /// Holds the new image from its first moment.
    pub held: Arc<HeldImages>,
}

/// An image's files. What is written to them goes to a temporary folder.
pub struct OpenImage {
    pub root: Arc<Root>,
    upper: TempFolder,
    _folder: TempFolder,
    _layers: OwnedRwLockReadGuard<()>,
}

/// The images that a running build needs. Only a forced removal by id deletes them.
pub struct HeldImages {
    store: ImageStore,
    ids: Mutex<Vec<String>>,
}

impl HeldImages {
    pub fn new(store: &ImageStore) -> Self {
        Self {
            store: store.clone(),
            ids: Mutex::default(),
        }
    }

    pub fn add(&self, id: &str) {
        self.store
            .images()
            .state
            .lock()
            .of_builds
            .push(id.to_owned());
        self.ids.lock().push(id.to_owned());
    }
}

impl Drop for HeldImages {
    fn drop(&mut self) {
        let held = &mut self.store.images().state.lock().of_builds;
        for id in self.ids.get_mut() {
            if let Some(at) = held.iter().rposition(|other| other == id) {
                held.swap_remove(at);
            }
        }
    }
}

impl Step {
    /// Only our own database has these keys, so no image from elsewhere can pass for a step.
    fn key(&self) -> Result<String> {
        let base = self
            .parent
            .clone()
            .unwrap_or_else(|| self.platform.to_string());
        let all = serde_json::to_vec(&(base, &self.command, &self.author, &self.config));
        Ok(registry::digest(&all.doing("describe the step")?))
    }
}

impl ImageStore {
    pub fn container_config(&self, id: &str) -> Result<Config> {
        Ok(self.images().find(id)?.parsed()?.config.unwrap_or_default())
    }

    /// The newest image that this step has made here.
    pub fn cached(&self, step: &Step) -> Result<Option<String>> {
        let key = step.key()?;
        let mut newest = None;
        for image in self.images().all() {
            if image.step.as_ref() == Some(&key) {
                let created = image.parsed()?.created.unwrap_or_default().timestamp();
                newest = newest.max(Some((created, image.id.clone())));
            }
        }
        Ok(newest.map(|(_, id)| id))
    }

    /// Takes the step's layer from one of the named images, if its history goes on with this step. Missing images are no error.
    pub async fn cached_in(&self, step: &Step, sources: &[String]) -> Result<Option<String>> {
        let _layers = self.keep_layers().await;
        let base = self.base(step)?;
        let commands = |history: &[History]| {
            Vec::from_iter(history.iter().map(|entry| entry.created_by.clone()))
        };
        let wanted = [commands(&base.history), vec![step.command.join(" ")]].concat();
        for source in sources.iter().flat_map(|name| self.images().find(name)) {
            let file = source.parsed()?;
            let Some(more_layers) = file.rootfs.diff_ids.strip_prefix(&base.rootfs.diff_ids[..])
            else {
                continue;
            };
            if !commands(&file.history).starts_with(&wanted) {
                continue;
            }
            if file.history.len() == wanted.len() {
                return Ok(Some(source.id.clone()));
            }
            let entry = &file.history[base.history.len()];
            let layer = if entry.empty_layer {
                None
            } else {
                more_layers.first()
            };
            let created = entry.created.clone().unwrap_or_default();
            // Other builds have not chosen to trust this image, so they must not find the step.
            let key = format!("from {}", source.id);
            return self
                .store_as(step, key, layer.cloned(), created)
                .await
                .map(Some);
        }
        Ok(None)
    }

    /// Stores a step that changes only the configuration.
    pub async fn commit(&self, step: Step) -> Result<String> {
        let _layers = self.keep_layers().await;
        self.store(&step, None).await
    }

    /// Stores a step with the changes of a container that has ended.
    pub async fn commit_container(&self, step: Step, id: &str) -> Result<String> {
        let _layers = self.keep_layers().await;
        let inner = self.engine.inner.clone();
        let container = inner.containers.find(id)?;
        let layer = inner.add_layer(container).await?;
        self.store(&step, layer).await
    }

    /// Stores a step with what `change` does to the files of its parent. `change` may block.
    pub async fn commit_files(
        &self,
        step: Step,
        change: impl FnOnce(&Root) -> Result<()> + Send + 'static,
    ) -> Result<String> {
        let _layers = self.keep_layers().await;
        let open = self.open(step.parent.clone()).await?;
        let layers = self.images().layers.clone();
        let layer = blocking(move || {
            let OpenImage {
                root,
                upper,
                _folder,
                _layers,
            } = open;
            change(&root)?;
            drop(root);
            layers.add_changes(upper)
        });
        self.store(&step, layer.await?).await
    }

    /// Returns an image with the same files in one layer.
    pub async fn squash(&self, id: &str) -> Result<String> {
        let _layers = self.keep_layers().await;
        let mut file = self.images().find(id)?.parsed()?;
        let open = self.open(Some(id.to_owned())).await?;
        let layers = self.images().layers.clone();
        let layer = blocking(move || {
            layers
                .add_packed(|out| pack::write(&open.root.node(Path::new(""))?, Path::new(""), out))
        });
        file.rootfs.diff_ids = vec![layer.await?];
        for entry in &mut file.history {
            entry.empty_layer = true;
        }
        file.history.push(History {
            created: file.created.clone(),
            comment: format!("merge {id}"),
            ..History::default()
        });
        file.parent = id.to_owned();
        self.images()
            .add(serde_json::to_string(&file).doing("describe the image")?)
            .await
    }

    /// Without an image, there are no files.
    pub async fn open(&self, id: Option<String>) -> Result<OpenImage> {
        let kept = self.keep_layers().await;
        let mut lower = id.map_or(Ok(Vec::new()), |id| self.layer_folders(&id))?;
        let what = "mount the image";
        let folder = TempFolder::new(self.engine.temp_dir(), "build-").doing(what)?;
        blocking(move || {
            let upper = TempFolder::new(folder.path(), "upper-").doing(what)?;
            let [work, target, empty] =
                ["work", "root", "empty"].map(|name| folder.path().join(name));
            for path in [&work, &target, &empty] {
                std::fs::create_dir(path).doing(what)?;
            }
            set_mode(upper.path(), 0o755)?;
            if lower.is_empty() {
                lower.push(empty);
            }
            overlay::mount_volatile(&lower, upper.path(), &work, &target).doing(what)?;
            let root = Root::open(&target);
            // The descriptor keeps the mount, which so ends with the daemon.
            overlay::unmount(&target).doing(what)?;
            Ok(OpenImage {
                root: Arc::new(root.doing(what)?),
                upper,
                _folder: folder,
                _layers: kept,
            })
        })
        .await
    }

    fn base(&self, step: &Step) -> Result<ImageFile> {
        let Some(parent) = &step.parent else {
            return Ok(ImageFile {
                architecture: step.platform.architecture.clone(),
                variant: step.platform.variant.clone(),
                os: step.platform.os.clone(),
                ..ImageFile::default()
            });
        };
        self.images().find(parent)?.parsed()
    }

    /// The caller keeps the layers.
    async fn store(&self, step: &Step, layer: Option<String>) -> Result<String> {
        self.store_as(step, step.key()?, layer, Time::now()).await
    }

    async fn store_as(
        &self,
        step: &Step,
        key: String,
        layer: Option<String>,
        created: Time,
    ) -> Result<String> {
        let mut file = self.base(step)?;
        file.history.push(History {
            author: step.author.clone(),
            created: Some(created.clone()),
            created_by: step.command.join(" "),
            comment: String::new(),
            empty_layer: layer.is_none(),
        });
        file.rootfs.r#type = "layers".to_owned();
        file.rootfs.diff_ids.extend(layer);
        if file.rootfs.diff_ids.len() > MAX_LAYERS {
            return Err(Error::invalid(format!(
                "max depth exceeded: an image has at most {MAX_LAYERS} layers"
            )));
        }
        file.parent = step.parent.clone().unwrap_or_default();
        file.created = Some(created);
        file.author.clone_from(&step.author);
        file.comment.clear();
        file.docker_version.clear();
        file.config = Some(step.config.clone());
        let text = serde_json::to_string(&file).doing("describe the image")?;
        ImageFile::parse_new(&text)
            .map_err(|why| Error::invalid(format!("the image is too large: {why}")))?;
        step.held.add(&registry::digest(text.as_bytes()));
        self.images().add_step(text, key).await
    }
}
