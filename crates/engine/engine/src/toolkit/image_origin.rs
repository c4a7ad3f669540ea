//! Tells whether an image's name stands for something in a registry, or only on this host.

use std::time::Duration;

use engine_types::Result;

use super::images::ImageStore;
use crate::error::lock;
use crate::image::pull::prefers_offline;
use crate::image::reference::{Reference, repository};

/// How long a registry may take to say that it has an image.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a client may take from its look-up to the request that it was for.
const LOOKUP_AGE: Duration = Duration::from_secs(10);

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
        let reference = Reference::parse(name)?;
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

    /// Whether a client has just looked for this image in its registry, without success. Each
    /// look-up counts once.
    pub fn take_failed_lookup(&self, reference: &Reference) -> bool {
        let name = reference.name();
        let mut failed = lock(&self.images().failed_lookups);
        failed.retain(|(_, time)| time.elapsed() < LOOKUP_AGE);
        let position = failed.iter().position(|(other, _)| *other == name);
        position
            .and_then(|position| failed.remove(position))
            .is_some()
    }

    /// Asks the image's registry, unless this daemon was told to prefer its own images.
    pub async fn is_in_registry(&self, name: &str, auth: &str) -> bool {
        if prefers_offline() {
            return false;
        }
        let found = tokio::time::timeout(LOOKUP_TIMEOUT, self.engine.look_up_image(name, auth));
        matches!(found.await, Ok(Ok(_)))
    }
}
