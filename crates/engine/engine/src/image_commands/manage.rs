//! `docker images`, `inspect`, `history`, `tag`, `rmi` and `image prune`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use engine_types::{Error, Filters, Result, Time, container, image};
use image_name::Reference;
use registry::Platform;
use serde_json::{Value, json};
use tokio::sync::RwLockWriteGuard;

use crate::engine::Engine;
use crate::error::blocking;
use crate::files::trash;
use crate::image::reference_filter::ReferenceFilter;
use crate::image::remove::{User, deleted};
use crate::model::image::{Image, ImageFile};

const SWEEP_RETRY: Duration = Duration::from_millis(250);

impl Engine {
    /// Lists images. Parents without a name are only listed with `all`.
    pub async fn images(&self, all: bool, filters: &Filters) -> Result<Vec<image::Summary>> {
        filters.validate(&[
            "before",
            "dangling",
            "label",
            "label!",
            "reference",
            "since",
            "until",
        ])?;
        let mut limits = self.created_of(filters.get("before"))?;
        limits.extend(filters.earliest_until(jiff::tz::TimeZone::system)?);
        let before = limits.into_iter().min();
        let since = self.created_of(filters.get("since"))?.into_iter().max();
        let mut users = BTreeMap::<String, i64>::new();
        for user in self.image_users() {
            *users.entry(user.image).or_default() += 1;
        }
        let dangling = filters.boolean("dangling")?;
        let references = ReferenceFilter::new(filters.get("reference"))?;
        let images = &self.inner.images;
        let parents = images.parents();
        let mut rows = Vec::new();
        for image in images.all() {
            let lists_parents = all && dangling != Some(true);
            if !lists_parents && parents.contains(&image.id) && !images.is_named(&image.id) {
                continue;
            }
            let file = image.parsed()?;
            let created = created(&file);
            let labels = labels(&file);
            let mut names = images.references(&image.id);
            let keep = before.is_none_or(|limit| created < limit)
                && since.is_none_or(|limit| created > limit)
                && dangling.is_none_or(|want| names.is_empty() == want)
                && filters.selects_labels(&labels);
            let digests = images.digests(&image.id);
            if let Some(references) = &references {
                // An image that has got another name is not selected by the digest of its pull.
                let has_digest =
                    names.is_empty() && digests.iter().any(|name| references.matches(name));
                names.retain(|name| references.matches(name));
                if names.is_empty() && !has_digest {
                    continue;
                }
            }
            if keep {
                let row = image::Summary {
                    containers: users.get(&image.id).copied().unwrap_or(0),
                    created: created.as_second(),
                    id: image.id.clone(),
                    labels: Some(labels).filter(|labels| !labels.is_empty()),
                    parent_id: images.parent(&file),
                    repo_digests: Some(digests),
                    repo_tags: Some(names),
                    shared_size: -1,
                    size: images.size(&file),
                };
                rows.push((created, row));
            }
        }
        rows.sort_by_key(|(created, _)| std::cmp::Reverse(*created));
        Ok(rows.into_iter().map(|(_, row)| row).collect())
    }

    /// Fails if the image is not for `platform`, which may be empty. As for a missing image, clients pull it then.
    pub fn image_check_platform(&self, name: &str, platform: &str) -> Result<()> {
        let Some(wanted) = Platform::parse(platform)? else {
            return Ok(());
        };
        let file = self.inner.images.find(name)?.parsed()?;
        if file.fits(&wanted) {
            return Ok(());
        }
        Err(Error::not_found(format!(
            "image with reference {name} was found but its platform ({}) does not match the specified platform ({wanted})",
            file.platform()
        )))
    }

    pub async fn image_inspect(&self, name: &str) -> Result<image::Inspect> {
        let images = &self.inner.images;
        let image = images.find(name)?;
        let file = image.parsed()?;
        let size = images.size(&file);
        Ok(image::Inspect {
            id: image.id.clone(),
            repo_tags: Some(images.references(&image.id)),
            repo_digests: Some(images.digests(&image.id)),
            parent: images.parent(&file),
            comment: file.comment,
            created: file.created.unwrap_or_default(),
            docker_version: file.docker_version,
            author: file.author,
            config: file.config,
            architecture: file.architecture,
            variant: file.variant,
            os: file.os,
            size,
            graph_driver: container::DriverData {
                data: Some(BTreeMap::new()),
                name: "overlay2".to_owned(),
            },
            root_fs: image::RootFs {
                r#type: file.rootfs.r#type,
                layers: Some(file.rootfs.diff_ids),
            },
            metadata: image::Metadata {
                last_tag_time: image.tagged.clone(),
            },
            ..image::Inspect::default()
        })
    }

    pub async fn image_history(&self, name: &str) -> Result<Value> {
        let images = &self.inner.images;
        let image = images.find(name)?;
        let file = image.parsed()?;
        let mut layers = file.rootfs.diff_ids.iter();
        let mut rows: Vec<Value> = file
            .history
            .iter()
            .map(|step| {
                let layer = if step.empty_layer {
                    None
                } else {
                    layers.next()
                };
                let size = layer
                    .and_then(|diff_id| images.layers.meta(diff_id).ok())
                    .map_or(0, |meta| meta.content_size);
                json!({
                    "Id": "<missing>",
                    "Created": time(step.created.as_ref()).as_second(),
                    "CreatedBy": step.created_by,
                    "Tags": Value::Null,
                    "Size": size,
                    "Comment": step.comment,
                })
            })
            .collect();
        rows.reverse();
        let mut next = Some(image);
        for row in &mut rows {
            let Some(image) = next else {
                break;
            };
            row["Id"] = json!(image.id);
            row["Tags"] = json!(images.references(&image.id));
            next = images
                .find(&image.parent)
                .ok()
                .filter(|parent| parent.id == image.parent);
        }
        Ok(Value::Array(rows))
    }

    pub async fn image_tag(&self, name: &str, new: &str) -> Result<()> {
        let image = self.inner.images.find(name)?;
        let reference = Reference::parse(new)?;
        let name = self.inner.images.tag(&image.id, &reference).await?;
        self.image_event("tag", &image.id, Some(name));
        Ok(())
    }

    pub async fn image_remove(
        &self,
        name: &str,
        force: bool,
        prune: bool,
    ) -> Result<Vec<image::DeleteItem>> {
        let image = self.inner.images.find(name)?;
        let mut items = self
            .inner
            .images
            .remove(name, force, &self.image_users())
            .await?;
        self.announce_removal(&image, &items);
        if prune {
            items.extend(self.remove_unused_parents(image, |_| true).await);
        }
        items.extend(self.sweep_layers().await?.iter().map(|id| deleted(id)));
        Ok(items)
    }

    /// Removes the ancestors of a removed image, up to the first with a name, a child or a container.
    async fn remove_unused_parents(
        &self,
        mut child: Arc<Image>,
        may_go: impl Fn(&Image) -> bool,
    ) -> Vec<image::DeleteItem> {
        let images = &self.inner.images;
        let mut items = Vec::new();
        while let Ok(parent) = images.find(&child.parent)
            && parent.id == child.parent
            && may_go(&parent)
            && !images.is_named(&parent.id)
            && !images.parents().contains(&parent.id)
            && let Ok(removed) = images.remove(&parent.id, false, &self.image_users()).await
        {
            self.announce_removal(&parent, &removed);
            items.extend(removed);
            child = parent;
        }
        items
    }

    /// Keeps the images that the names or ids in `used_elsewhere` stand for.
    pub async fn image_prune(
        &self,
        filters: &Filters,
        used_elsewhere: &[&str],
    ) -> Result<(Vec<image::DeleteItem>, u64)> {
        filters.validate(&["dangling", "label", "label!", "until"])?;
        self.check_data_root()?;
        let all = filters.boolean("dangling")? == Some(false);
        let until = filters.until(jiff::tz::TimeZone::system)?;
        let images = &self.inner.images;
        let mut items = Vec::new();
        let mut sizes = BTreeMap::new();
        let mut candidates = Vec::new();
        let kept = Vec::from_iter(used_elsewhere.iter().flat_map(|name| images.find(name)));
        for image in images.all() {
            if !kept.iter().any(|kept| kept.id == image.id) {
                candidates.push((image.parsed()?, image));
            }
        }
        // A child has a longer history than its parent, and goes first.
        candidates.sort_by_key(|(file, _)| std::cmp::Reverse(file.history.len()));
        let parents_before = images.parents();
        for (file, image) in candidates {
            // A parent without a name is not listed as dangling, so it stays while it has a child.
            if parents_before.contains(&image.id)
                && !images.is_named(&image.id)
                && images.parents().contains(&image.id)
            {
                continue;
            }
            let labels = labels(&file);
            let tags = images.references(&image.id);
            let wanted = (all || tags.is_empty())
                && until.is_none_or(|limit| created(&file) < limit)
                && filters.selects_labels(&labels);
            if !wanted || images.other_user_of(&image.id).is_some() {
                continue;
            }
            for layer in file.rootfs.diff_ids {
                let size = images
                    .layers
                    .meta(&layer)
                    .map_or(0, |meta| meta.content_size);
                sizes.insert(layer, size);
            }
            // An image that a container uses refuses to lose its last name.
            let users = self.image_users();
            for name in tags.iter().chain([&image.id]) {
                if let Ok(removed) = images.remove(name, false, &users).await {
                    self.announce_removal(&image, &removed);
                    items.extend(removed);
                }
            }
            // The steps of its build go with it, although they may lack the label of a filter.
            let is_step = |parent: &Image| {
                parent.step.is_some() && !kept.iter().any(|kept| kept.id == parent.id)
            };
            items.extend(self.remove_unused_parents(image, is_step).await);
        }
        let layers = self.sweep_layers().await?;
        // The answer says that the space is free.
        blocking(|| {
            trash::wait();
            Ok(())
        })
        .await?;
        let freed = layers.iter().filter_map(|layer| sizes.get(layer).copied());
        let freed = freed.fold(0, u64::saturating_add);
        items.extend(layers.iter().map(|id| deleted(id)));
        self.inner.downloads.remove_old(Duration::ZERO);
        let reclaimed = BTreeMap::from([("reclaimed".to_owned(), freed.to_string())]);
        self.inner
            .events
            .publish("image", "prune", "", reclaimed, "local");
        Ok((items, freed))
    }

    /// Removes layers that no image and no container needs. While a layer is added or a container created, it leaves that to
    /// [`Self::sweep_layers_soon`], instead of waiting for what may be a long load.
    pub(crate) async fn sweep_layers(&self) -> Result<Vec<String>> {
        let Ok(removals) = self.inner.images.removals.try_write() else {
            self.sweep_layers_soon();
            return Ok(Vec::new());
        };
        self.sweep_locked(removals).await
    }

    /// Removes unused layers in the background, as soon as none is being added.
    pub(crate) fn sweep_layers_soon(&self) {
        if self.inner.images.awaits_sweep.swap(true, Ordering::SeqCst) {
            return;
        }
        let engine = self.clone();
        boxed::spawn(async move {
            let images = &engine.inner.images;
            while !engine.inner.is_closing() {
                // A writer that waited for the lock would hold up all new containers.
                let Ok(removals) = images.removals.try_write() else {
                    tokio::time::sleep(SWEEP_RETRY).await;
                    continue;
                };
                images.awaits_sweep.store(false, Ordering::SeqCst);
                if let Err(error) = engine.sweep_locked(removals).await {
                    tracing::warn!(%error, "failed to remove unused layers");
                }
                return;
            }
        });
    }

    async fn sweep_locked(&self, _removals: RwLockWriteGuard<'_, ()>) -> Result<Vec<String>> {
        let inner = self.inner.clone();
        let mut keep: BTreeSet<String> = inner.images.layers_in_use()?;
        for container in inner.containers.all() {
            container.with(|record| {
                let mounted = record.mounts.iter().flat_map(|m| &m.layers);
                keep.extend(record.layers.iter().chain(mounted).cloned());
            });
        }
        blocking(move || Ok(inner.images.layers.sweep(&keep))).await
    }

    pub(crate) fn image_users(&self) -> Vec<User> {
        self.inner
            .containers
            .all()
            .iter()
            .flat_map(|container| {
                let (images, running) = container.with(|record| {
                    let mounts = record.mounts.iter().filter(|m| m.point.r#type == "image");
                    let mounted = mounts.map(|m| m.point.source.clone());
                    let images = mounted.chain([record.image_id.clone()]);
                    (images.collect::<Vec<_>>(), record.state.running)
                });
                images.into_iter().map(move |image| User {
                    container: container.id.clone(),
                    image,
                    running,
                })
            })
            .collect()
    }

    fn announce_removal(&self, image: &Image, items: &[image::DeleteItem]) {
        for item in items {
            if item.untagged.is_empty() {
                self.image_event("delete", &image.id, None);
            } else {
                self.image_event("untag", &image.id, Some(item.untagged.clone()));
            }
        }
    }

    pub(crate) fn image_event(&self, action: &str, id: &str, name: Option<String>) {
        let name = name.unwrap_or_else(|| id.to_owned());
        let attributes = BTreeMap::from([("name".to_owned(), name)]);
        self.inner
            .events
            .publish("image", action, id, attributes, "local");
    }

    fn created_of(&self, names: &[String]) -> Result<Vec<jiff::Timestamp>> {
        let of = |name: &String| Ok(created(&self.inner.images.find(name)?.parsed()?));
        names.iter().map(of).collect()
    }
}

fn labels(file: &ImageFile) -> BTreeMap<String, String> {
    let config = file.config.as_ref();
    config.and_then(|c| c.labels.clone()).unwrap_or_default()
}

fn created(file: &ImageFile) -> jiff::Timestamp {
    time(file.created.as_ref())
}

fn time(time: Option<&Time>) -> jiff::Timestamp {
    time.map_or_default(Time::timestamp)
}
