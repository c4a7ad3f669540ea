//! Finds and removes the images that a swarm's node has fetched by itself.

use std::collections::BTreeSet;

use engine_types::Result;

use super::images::ImageStore;
use crate::model::image::Owner;

impl ImageStore {
    /// Returns the ids of those that no container, other image or service of this manager needs.
    pub fn unused_fetched(&self) -> BTreeSet<String> {
        let images = self.images();
        let fetched = images
            .all()
            .into_iter()
            .filter(|image| image.owner == Owner::Swarm);
        let mut ids = BTreeSet::from_iter(fetched.map(|image| image.id.clone()));
        if !ids.is_empty() {
            for user in self.engine.image_users() {
                ids.remove(&user.image);
            }
        }
        ids.retain(|id| images.other_user_of(id).is_none());
        if !ids.is_empty() {
            ids = &ids - &images.parents();
        }
        ids
    }

    /// Removes such an image with its names, unless a user has wanted it meanwhile.
    pub async fn remove_fetched(&self, id: &str) -> Result<()> {
        let images = self.images();
        for name in images.references(id).iter().map(String::as_str).chain([id]) {
            let is_same = images
                .find(name)
                .is_ok_and(|image| image.id == id && image.owner == Owner::Swarm);
            if is_same {
                self.engine.image_remove(name, false, false).await?;
            }
        }
        Ok(())
    }
}
