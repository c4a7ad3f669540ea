//! Removes names of images, and images that have lost their last name.

use std::collections::BTreeSet;
use std::sync::Arc;

use engine_types::id::short;
use engine_types::image::DeleteItem;
use engine_types::{Error, Result};
use image_name::{Reference, repository};

use super::store::{Images, State, no_such_image};
use crate::database::{IMAGES, REFERENCES, Write};
use crate::model::image::Image;

/// A container that was created from an image.
#[derive(Clone, Debug)]
pub(crate) struct User {
    pub container: String,
    pub image: String,
    pub running: bool,
}

impl Images {
    /// Removes a name of an image and, with the last name, the image. The caller removes unused layers.
    pub async fn remove(&self, name: &str, force: bool, users: &[User]) -> Result<Vec<DeleteItem>> {
        let image = self.find(name)?;
        let mut names = self.references(&image.id);
        names.extend(self.digests(&image.id));
        let named = Some(Reference::split(name).name()).filter(|named| names.contains(named));
        let users: Vec<&User> = users.iter().filter(|u| u.image == image.id).collect();
        // It is a part of the cache for the builds of other images.
        let is_needed_step = image.step.is_some() && self.parents().contains(&image.id);
        let untagged = match named {
            Some(named) => {
                let gone = with_digests(&named, &names);
                if gone.len() < names.len() {
                    self.forget(&image, &gone, false).await?;
                    return Ok(gone.iter().map(|name| untagged(name)).collect());
                }
                if let Some(user) = users.first().filter(|_| !force) {
                    return Err(conflict(format!(
                        "unable to remove repository reference {name:?} (must force) - container {} is using its \
                         referenced image {}",
                        short(&user.container),
                        short(&image.id)
                    )));
                }
                // If the image is in use, a forced removal removes the name only.
                if !users.is_empty() || is_needed_step || self.other_user_of(&image.id).is_some() {
                    self.forget(&image, &gone, false).await?;
                    return Ok(gone.iter().map(|name| untagged(name)).collect());
                }
                gone
            }
            None => {
                let tags = names.iter().filter(|name| !name.contains('@'));
                let repositories: BTreeSet<_> = tags.map(|name| repository(name)).collect();
                if repositories.len() > 1 && !force {
                    return Err(conflict(format!(
                        "unable to delete {} (must be forced) - image is referenced in multiple repositories",
                        short(&image.id)
                    )));
                }
                check_users(&image, &users, force)?;
                if is_needed_step {
                    return Err(conflict(format!(
                        "unable to delete {} (cannot be forced) - image has dependent child images",
                        short(&image.id)
                    )));
                }
                if !force && let Some(user) = self.other_user_of(&image.id) {
                    return Err(conflict(format!(
                        "unable to delete {} (must be forced) - image is being used by {user}",
                        short(&image.id)
                    )));
                }
                names
            }
        };
        self.forget(&image, &untagged, true).await?;
        Ok(untagged
            .iter()
            .map(|name| self::untagged(name))
            .chain([deleted(&image.id)])
            .collect())
    }

    /// Removes names from the store, and the image itself if `whole`.
    async fn forget(&self, image: &Arc<Image>, names: &[String], whole: bool) -> Result<()> {
        let delete = |table, key: &str| Write {
            table,
            key: key.to_owned(),
            value: None,
        };
        let saved = {
            let mut state = self.state.lock();
            check_names(&state, image, names, whole)?;
            let mut writes: Vec<Write> =
                names.iter().map(|name| delete(REFERENCES, name)).collect();
            for name in names {
                state.references.remove(name);
            }
            if whole {
                state.images.remove(&image.id);
                writes.push(delete(IMAGES, &image.id));
            }
            self.store.write(writes)
        };
        saved.await.inspect_err(|_| {
            // The file still has the image, so its layers must not be swept.
            let mut state = self.state.lock();
            let id = &image.id;
            if whole {
                state.images.entry(id.clone()).or_insert(image.clone());
            }
            for name in names {
                state.references.entry(name.clone()).or_insert(id.clone());
            }
        })
    }
}

/// Fails if another request has changed the names by which a removal was decided.
fn check_names(state: &State, image: &Image, names: &[String], whole: bool) -> Result<()> {
    if !state.images.contains_key(&image.id) {
        return Err(no_such_image(&image.id));
    }
    let is_own = |name: &String| state.references.get(name) == Some(&image.id);
    let own_count = || {
        state
            .references
            .values()
            .filter(|id| **id == image.id)
            .count()
    };
    if !names.iter().all(is_own) || (whole && own_count() > names.len()) {
        return Err(conflict(format!(
            "unable to delete {} - its names have changed meanwhile: try again",
            short(&image.id)
        )));
    }
    Ok(())
}

/// The name to remove, and with a repository's last tag its digests.
fn with_digests(named: &str, names: &[String]) -> Vec<String> {
    let same = |name: &&String| repository(name) == repository(named);
    let is_tag = |name: &String| !name.contains('@');
    let has_other_tag = names
        .iter()
        .filter(same)
        .any(|name| is_tag(name) && name != named);
    if named.contains('@') || has_other_tag {
        return vec![named.to_owned()];
    }
    names.iter().filter(same).cloned().collect()
}

fn check_users(image: &Image, users: &[&User], force: bool) -> Result<()> {
    let id = short(&image.id);
    if let Some(user) = users.iter().find(|user| user.running) {
        return Err(conflict(format!(
            "unable to delete {id} (cannot be forced) - image is being used by running container {}",
            short(&user.container)
        )));
    }
    match users.first() {
        Some(user) if !force => Err(conflict(format!(
            "unable to delete {id} (must be forced) - image is being used by stopped container {}",
            short(&user.container)
        ))),
        _ => Ok(()),
    }
}

fn conflict(text: String) -> Error {
    Error::conflict(format!("conflict: {text}"))
}

fn untagged(name: &str) -> DeleteItem {
    DeleteItem {
        untagged: name.to_owned(),
        ..DeleteItem::default()
    }
}

pub(crate) fn deleted(id: &str) -> DeleteItem {
    DeleteItem {
        deleted: id.to_owned(),
        ..DeleteItem::default()
    }
}
