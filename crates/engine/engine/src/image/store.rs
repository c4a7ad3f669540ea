//! Stores images and their names.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};

use engine_types::id::{is_hex, is_id};
use engine_types::{Error, Result, Time};
use image_name::{Reference, repository};
use parking_lot::Mutex;

use super::layers::Layers;
use crate::database::{IMAGES, REFERENCES, Records, Write};
use crate::error::Doing;
use crate::model::image::{Image, ImageFile, Owner};

#[derive(Default)]
pub(crate) struct State {
    /// By `sha256:…`.
    pub images: BTreeMap<String, Arc<Image>>,
    /// `repository:tag` and `repository@digest of the manifest` to id.
    pub references: BTreeMap<String, String>,
    /// Images whose layers are being read, once for each reader.
    pub pinned: Vec<Arc<Image>>,
    /// Ids of the images that running builds need, once for each need.
    pub of_builds: Vec<String>,
}

type UserOfImage = Box<dyn Fn(&str) -> Option<String> + Send + Sync>;

pub(crate) struct Images {
    pub layers: Layers,
    pub(crate) state: Mutex<State>,
    pub(super) store: Arc<Records>,
    /// Held for reading while layers are added or containers created, and for writing while unused layers are removed: a new layer
    /// has no image on record yet.
    pub removals: Arc<tokio::sync::RwLock<()>>,
    /// A task waits for `removals`, to remove unused layers.
    pub awaits_sweep: AtomicBool,
    /// Names what needs an image, other than a container.
    pub other_user: OnceLock<UserOfImage>,
}

impl Images {
    /// `images` by id, `references` by name.
    pub fn open(
        data_root: &Path,
        store: Arc<Records>,
        images: Vec<(String, Image)>,
        references: Vec<(String, String)>,
    ) -> Result<Self> {
        let images = images
            .into_iter()
            .map(|(id, image)| (id.clone(), Arc::new(Image { id, ..image })));
        let state = State {
            images: images.collect(),
            references: references.into_iter().collect(),
            pinned: Vec::new(),
            of_builds: Vec::new(),
        };
        Ok(Self {
            layers: Layers::open(data_root.join("layers"))?,
            state: Mutex::new(state),
            store,
            removals: Arc::default(),
            awaits_sweep: AtomicBool::new(false),
            other_user: OnceLock::new(),
        })
    }

    pub fn count(&self) -> usize {
        self.state.lock().images.len()
    }

    /// Finds an image by name, id (with or without `sha256:`) or unique prefix of its id.
    pub fn find(&self, name: &str) -> Result<Arc<Image>> {
        let state = self.state.lock();
        let hex = name.trim_prefix("sha256:");
        if is_id(hex) || (name != hex && is_hex(hex)) {
            return state.by_prefix(hex).ok_or_else(|| no_such_image(name));
        }
        // A stored name is found even if it could not be given today.
        let reference = Reference::split(name);
        let id = state.references.get(&reference.name());
        if let Some(image) = id.and_then(|id| state.images.get(id)) {
            return Ok(image.clone());
        }
        Reference::parse(name)?;
        // A digest that no registry has given may be an image's id.
        if let Some(image) = reference
            .digest
            .as_ref()
            .and_then(|id| state.images.get(id))
        {
            return Ok(image.clone());
        }
        is_hex(name)
            .then(|| state.by_prefix(name))
            .flatten()
            .ok_or_else(|| no_such_image(&reference.name()))
    }

    pub fn other_user_of(&self, id: &str) -> Option<String> {
        if self.state.lock().of_builds.iter().any(|held| held == id) {
            return Some("a running build".to_owned());
        }
        self.other_user.get().and_then(|user| user(id))
    }

    /// All tags of an image.
    pub fn references(&self, id: &str) -> Vec<String> {
        self.names(id, false)
    }

    /// The image's digests in registries: `repository@sha256:…`.
    pub fn digests(&self, id: &str) -> Vec<String> {
        self.names(id, true)
    }

    /// All tags of a repository, as `repository:tag`.
    pub fn tags_of(&self, wanted: &str) -> Vec<String> {
        let state = self.state.lock();
        let tags = state.references.keys().filter(|name| !name.contains('@'));
        let tags = tags.filter(|name| repository(name) == wanted);
        tags.cloned().collect()
    }

    /// Whether an image has come from this repository of a registry, or has gone to it.
    pub fn has_digests_of(&self, repository: &str) -> bool {
        let state = self.state.lock();
        let prefix = format!("{repository}@");
        let next = state.references.range(prefix.clone()..).next();
        next.is_some_and(|(name, _)| name.starts_with(&prefix))
    }

    fn names(&self, id: &str, digests: bool) -> Vec<String> {
        let state = self.state.lock();
        let names = state.references.iter().filter(|(_, target)| *target == id);
        let names = names.map(|(name, _)| name.clone());
        names.filter(|name| name.contains('@') == digests).collect()
    }

    pub fn all(&self) -> Vec<Arc<Image>> {
        self.state.lock().images.values().cloned().collect()
    }

    /// Stores a user's image, whose layers must be stored already. Returns its id.
    pub async fn add(&self, file: String) -> Result<String> {
        self.add_for(Owner::User, file).await
    }

    /// Stores the result of a build's step, under the key by which later builds find it.
    pub async fn add_step(&self, file: String, key: String) -> Result<String> {
        self.insert(Owner::User, file, Some(key)).await
    }

    pub async fn add_for(&self, owner: Owner, file: String) -> Result<String> {
        self.insert(owner, file, None).await
    }

    async fn insert(&self, owner: Owner, file: String, step: Option<String>) -> Result<String> {
        let id = registry::digest(file.as_bytes());
        self.claim(owner, &id).await?;
        let mut image = Image {
            id: id.clone(),
            file,
            tagged: Time::default(),
            owner,
            step,
            parent: String::new(),
        };
        image.parent = image.parsed()?.parent;
        let saved = {
            let mut state = self.state.lock();
            if state.images.contains_key(&id) {
                return Ok(id);
            }
            let saved = self.store.write(vec![image_row(&image)?]);
            state.images.insert(id.clone(), Arc::new(image));
            saved
        };
        let saved = saved.await;
        if saved.is_err() {
            self.state.lock().images.remove(&id);
        }
        saved.map(|()| id)
    }

    /// Notes that somebody wants an image. Once a user has, it stays the user's.
    pub async fn claim(&self, owner: Owner, id: &str) -> Result<()> {
        let saved = {
            let mut state = self.state.lock();
            let image = state.images.get(id);
            let Some(image) = image.filter(|image| owner.is_user() && image.owner != owner) else {
                return Ok(());
            };
            let image = Image {
                owner,
                ..Image::clone(image)
            };
            let saved = self.store.write_or_retry(image_row(&image)?);
            state.images.insert(id.to_owned(), Arc::new(image));
            saved
        };
        saved.await
    }

    /// Gives an image a name. Returns it in the form that users see.
    pub async fn tag(&self, id: &str, reference: &Reference) -> Result<String> {
        if reference.digest.is_some() {
            return Err(Error::invalid(
                "refusing to create a tag with a digest reference",
            ));
        }
        if reference.repository == "sha256" {
            return Err(Error::invalid(
                "refusing to create an ambiguous tag using digest algorithm as name",
            ));
        }
        self.name(id, reference).await
    }

    /// [`Self::tag`], also for the digest under which a registry has the image.
    pub async fn name(&self, id: &str, reference: &Reference) -> Result<String> {
        self.name_for(Owner::User, id, reference).await
    }

    pub async fn name_for(&self, owner: Owner, id: &str, reference: &Reference) -> Result<String> {
        self.claim(owner, id).await?;
        let name = reference.name();
        let (saved, before) = {
            let mut state = self.state.lock();
            let image = state.images.get(id).ok_or_else(|| no_such_image(id))?;
            let image = Image {
                tagged: Time::now(),
                ..Image::clone(image)
            };
            let saved = self.store.write(vec![
                image_row(&image)?,
                Write {
                    table: REFERENCES,
                    key: name.clone(),
                    value: Some(id.as_bytes().to_vec()),
                },
            ]);
            state.images.insert(id.to_owned(), Arc::new(image));
            let before = state.references.insert(name.clone(), id.to_owned());
            (saved, before)
        };
        if let Err(error) = saved.await {
            let references = &mut self.state.lock().references;
            match before {
                Some(before) => references.insert(name, before),
                None => references.remove(&name),
            };
            return Err(error);
        }
        Ok(name)
    }

    /// Id of the image that a committed one was made from. Empty if it is gone.
    pub fn parent(&self, file: &ImageFile) -> String {
        let parent = self.state.lock().images.get(&file.parent).cloned();
        parent.map_or_default(|image| image.id.clone())
    }

    /// Ids of the images from which others were committed or built.
    pub fn parents(&self) -> BTreeSet<String> {
        let state = self.state.lock();
        state
            .images
            .values()
            .map(|image| image.parent.clone())
            .collect()
    }

    /// Whether an image has a tag or a digest.
    pub fn is_named(&self, id: &str) -> bool {
        self.state
            .lock()
            .references
            .values()
            .any(|named| named == id)
    }

    /// Diff ids of the layers of all images, including removed ones that are still pinned.
    pub fn layers_in_use(&self) -> Result<BTreeSet<String>> {
        let state = self.state.lock();
        let images = Vec::from_iter(state.images.values().chain(&state.pinned).cloned());
        drop(state);
        let mut layers = BTreeSet::new();
        for image in images {
            layers.extend(image.parsed()?.rootfs.diff_ids);
        }
        Ok(layers)
    }

    pub fn size(&self, file: &ImageFile) -> i64 {
        let size = file
            .rootfs
            .diff_ids
            .iter()
            .filter_map(|diff_id| self.layers.meta(diff_id).ok())
            .map(|meta| meta.content_size)
            .fold(0, u64::saturating_add);
        i64::try_from(size).unwrap_or(i64::MAX)
    }
}

impl State {
    fn by_prefix(&self, hex: &str) -> Option<Arc<Image>> {
        let prefix = format!("sha256:{hex}");
        let mut found = self
            .images
            .range(prefix.clone()..)
            .take_while(|(id, _)| id.starts_with(&prefix));
        let (_, image) = found.next()?;
        found.next().is_none().then(|| image.clone())
    }
}

fn image_row(image: &Image) -> Result<Write> {
    Ok(Write {
        table: IMAGES,
        key: image.id.clone(),
        value: Some(serde_json::to_vec(image).doing("encode an image")?),
    })
}

pub(crate) fn no_such_image(name: &str) -> Error {
    Error::not_found(format!("No such image: {name}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_stored_name_outside_the_grammar_is_found_and_removed() {
        let dir = tempfile::tempdir().unwrap();
        let (records, _) = Records::open(&dir.path().join("engine.redb")).unwrap();
        let records = Arc::new(records);
        let images = Images::open(dir.path(), records, Vec::new(), Vec::new()).unwrap();
        let id = images.add("{}".into()).await.unwrap();
        let names = ["x".repeat(255), "[::ffff:10.0.0.1]:5000/app".into()];
        for name in &names {
            assert!(Reference::parse(name).is_err(), "{name}");
            images.tag(&id, &Reference::split(name)).await.unwrap();
            assert_eq!(images.find(name).unwrap().id, id);
        }
        images.remove(&names[0], false, &[]).await.unwrap();
        assert_eq!(images.references(&id), [format!("{}:latest", names[1])]);
    }
}
