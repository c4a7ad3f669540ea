//! Tells whether an image's name stands for something in a registry, or only on this host.

use std::time::Duration;

use engine_types::Result;
use image_name::{Reference, repository};

use super::images::ImageStore;
use crate::image_commands::pull::prefers_offline;

/// How long a registry may take to say that it has an image.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);

/// The image that a name stands for on this host.
pub struct LocalImage {
    pub id: String,
    pub architecture: String,
    /// When it was last given a name, in milliseconds since 1970.
    pub tagged: i64,
    /// It was pulled from the name's repository, or pushed to it.
    pub is_published: bool,
    /// The name is its id, or the start of it.
    pub is_by_id: bool,
}

impl ImageStore {
    pub fn describe(&self, name: &str) -> Result<LocalImage> {
        let reference = Reference::split(name);
        let images = self.images();
        let image = images.find(name)?;
        let tagged: jiff::Timestamp = image.tagged.as_str().parse().unwrap_or_default();
        let digests = images.digests(&image.id);
        let is_tag = images.references(&image.id).contains(&reference.name());
        Ok(LocalImage {
            id: image.id.clone(),
            architecture: image.parsed()?.platform().architecture,
            tagged: tagged.as_millisecond(),
            is_published: digests
                .iter()
                .any(|name| repository(name) == reference.repository),
            is_by_id: !is_tag && reference.digest.is_none(),
        })
    }

    /// Asks the image's registry. Returns `None` if this daemon was told to prefer its own images.
    pub async fn is_in_registry(&self, name: &str, auth: &str) -> Option<bool> {
        if prefers_offline() {
            return None;
        }
        let found =
            tokio::time::timeout(LOOKUP_TIMEOUT, self.engine.image_distribution(name, auth));
        Some(matches!(found.await, Ok(Ok(_))))
    }
}
