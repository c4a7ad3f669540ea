//! Finds the images that a Dockerfile names: earlier stages, local images, and those of registries.

use engine_types::Result;
use image_name::{Reference, canonical};

use super::state::{Build, unless_cancelled};

impl Build {
    /// The result of the finished stage with this name. It has no image if it is only `FROM scratch`.
    pub fn stage_named(&self, name: &str) -> Option<Option<String>> {
        let mut stages = self.stages.iter();
        let (_, image) =
            stages.find(|(own, _)| !own.is_empty() && own.eq_ignore_ascii_case(name))?;
        Some(image.clone())
    }

    /// Returns an image's id. `platform` may be empty.
    pub async fn find_or_pull(&self, name: &str, platform: &str) -> Result<String> {
        if !self.options.pull
            && let Ok(id) = self.images.find(name)
            && self.engine.image_check_platform(&id, platform).is_ok()
        {
            return Ok(id);
        }
        let reference = Reference::parse(name)?;
        let full = match reference.digest {
            Some(_) => name.to_owned(),
            None => reference.tagged(),
        };
        let registry = canonical(&reference.repository);
        let registry = registry.split('/').next().unwrap_or_default();
        let login = self.options.logins.get(registry);
        let login = login.map_or("", String::as_str);
        let mut pulling = self.engine.image_pull(&full, platform, login).await?;
        let pull = async {
            while let Some(message) = pulling.recv().await {
                let message = message?;
                if !self.options.quiet {
                    let _ = self.messages.send(Ok(message)).await;
                }
            }
            Ok(())
        };
        unless_cancelled(&self.messages, pull).await?;
        self.images.find(name)
    }
}
