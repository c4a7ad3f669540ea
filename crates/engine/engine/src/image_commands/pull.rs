//! `docker pull`: gets images from registries.

use std::collections::BTreeSet;

use engine_types::id::is_id;
use engine_types::{Error, Result};
use futures_util::future::try_join_all;
use image_name::{Reference, canonical};
use registry::{Credentials, Descriptor, Manifest, Platform, Repository};
use serde_json::{Value, json};
use tokio::sync::mpsc;

use super::blobs::{self, Blob};
use super::transfer::Progress;
use crate::engine::Engine;
use crate::image::load_archive::JSON_LIMIT;
use crate::image::report::Report;
use crate::model::image::{ImageFile, Owner};

/// Limit for the manifests that are fetched below an index.
const MANIFESTS: usize = 16;

/// Docker's environment variable for nodes whose tasks run the images that the node has.
const PREFER_OFFLINE: &str = "DOCKER_SERVICE_PREFER_OFFLINE_IMAGE";

pub(crate) fn prefers_offline() -> bool {
    std::env::var(PREFER_OFFLINE).is_ok_and(|value| value == "1")
}

impl Engine {
    /// `docker pull`. Without tag and digest, all tags are pulled. `auth` is the header `X-Registry-Auth`, `platform` may be
    /// empty. The pull ends when the receiver is dropped; what has arrived is kept for the next one.
    pub async fn image_pull(
        &self,
        reference: &str,
        platform: &str,
        auth: &str,
    ) -> Result<Progress> {
        self.pull_for(Owner::User, reference, platform, auth)
    }

    fn pull_for(
        &self,
        owner: Owner,
        reference: &str,
        platform: &str,
        auth: &str,
    ) -> Result<Progress> {
        let reference = Reference::parse(reference)?;
        let platform = Platform::parse(platform)?;
        let credentials = Credentials::from_header(auth)?;
        let engine = self.clone();
        Ok(self.add_images(async move |send| {
            let pull = Pull {
                owner,
                engine: &engine,
                platform,
                credentials,
                send: &send,
            };
            tokio::select! {
                result = pull.all(&reference) => result,
                () = send.closed() => Err(Error::system("the client has gone")),
            }
        }))
    }

    /// Pulls the image of a swarm task, because its tag may have moved. If the pull fails, the task
    /// runs this node's copy. A digest or an id cannot move, so it is pulled only if it is missing.
    pub async fn pull_for_task(&self, name: &str, auth: &str) -> Result<()> {
        let reference = Reference::split(name);
        let has_copy = || self.inner.images.find(name).is_ok();
        let is_pinned = reference.digest.is_some() || name.starts_with("sha256:") || is_id(name);
        if (is_pinned || prefers_offline()) && has_copy() {
            return Ok(());
        }
        let image = reference.name();
        let Err(error) = self.pull_quietly(&image, auth, has_copy()).await else {
            return Ok(());
        };
        if !has_copy() {
            return Err(Error::not_found(format!("No such image: {image}: {error}")));
        }
        tracing::info!(image, %error, "failed to pull a task's image: using this node's copy");
        Ok(())
    }

    async fn pull_quietly(&self, image: &str, auth: &str, has_copy: bool) -> Result<()> {
        let mut lines = self.pull_for(Owner::Swarm, image, "", auth)?;
        if has_copy {
            // The first line follows the manifest. A mirror that is down takes half of this time.
            let limit = 2 * self.inner.config.registries.idle_timeout;
            let first = tokio::time::timeout(limit, lines.recv()).await;
            first
                .map_err(|_| Error::unavailable("the registry has sent no manifest"))?
                .transpose()?;
        }
        while let Some(line) = lines.recv().await {
            line?;
        }
        Ok(())
    }
}

struct Pull<'a> {
    owner: Owner,
    engine: &'a Engine,
    /// `None` for the best one for this host.
    platform: Option<Platform>,
    credentials: Credentials,
    send: &'a mpsc::Sender<Result<Value>>,
}

impl Pull<'_> {
    async fn all(&self, reference: &Reference) -> Result<()> {
        let mut is_new = false;
        let mut shown = reference.name();
        if reference.tag.is_some() || reference.digest.is_some() {
            is_new = self.one(reference).await?;
        } else {
            shown.clone_from(&reference.repository);
            for tag in self.tags(reference).await? {
                // The registry's tags become names here, so they have to be valid.
                let name = format!("{shown}:{tag}");
                is_new |= self.one(&Reference::parse(&name)?).await?;
            }
        }
        let repository = Some(reference.repository.clone());
        self.engine.image_event("pull", &shown, repository);
        let status = match is_new {
            true => "Downloaded newer image for",
            false => "Image is up to date for",
        };
        self.say(json!({"status": format!("Status: {status} {shown}")}))
            .await;
        Ok(())
    }

    async fn tags(&self, reference: &Reference) -> Result<Vec<String>> {
        let name = canonical(&reference.repository);
        let registries = self.engine.inner.registries();
        let tags = registries.tags(&name, &self.credentials).await;
        tags.map_err(|error| failure(error, reference))
    }

    /// Pulls one tag or digest from the first source that has all of it. Returns whether it was not there or has changed.
    async fn one(&self, reference: &Reference) -> Result<bool> {
        let name = canonical(&reference.repository);
        let registries = self.engine.inner.registries();
        for source in registries.sources(&name).await {
            let pulled = match source.open(&self.credentials).await {
                Ok(repository) => self.pull_from(&repository, &name, reference).await,
                Err(error) => Err(failure(error, reference)),
            };
            if let Some(pulled) = source.settle(pulled) {
                return pulled;
            }
        }
        Err(Error::system(format!("{name} has no registry")))
    }

    async fn pull_from(
        &self,
        repository: &Repository,
        name: &str,
        reference: &Reference,
    ) -> Result<bool> {
        let wanted = reference.digest.as_ref().or(reference.tag.as_ref());
        let wanted = wanted.map_or("latest", String::as_str);
        let path = name.split_once('/').map_or("", |(_, path)| path);
        let begin = json!({"status": format!("Pulling from {path}"), "id": wanted});
        let images = &self.engine.inner.images;
        // No layer may be removed before the image is stored that needs it.
        let _images = images.removals.read().await;
        if let Some((digest, id)) = self.known(repository, reference, wanted).await {
            self.say(begin).await;
            return self.name(reference, &digest, &id).await;
        }
        let fetched = repository.manifest(wanted).await;
        let fetched = fetched.map_err(|error| failure(error, reference))?;
        self.say(begin).await;
        let (config, layers) = for_platform(
            repository,
            fetched.manifest,
            self.platform.clone(),
            reference,
        )
        .await?;
        if images.find(&config.digest).is_err() {
            self.download(repository, name, &config, layers).await?;
        }
        self.name(reference, &fetched.digest, &config.digest).await
    }

    /// The manifest's digest and the image's id, if this host has the image already. That costs one HEAD request.
    async fn known(
        &self,
        repository: &Repository,
        reference: &Reference,
        wanted: &str,
    ) -> Option<(String, String)> {
        let images = &self.engine.inner.images;
        // An index has the same digest for all its platforms.
        if self.platform.is_some() || !images.has_digests_of(&reference.repository) {
            return None;
        }
        let digest = repository.digest(wanted).await?;
        let image = images
            .find(&format!("{}@{digest}", reference.repository))
            .ok()?;
        let is_native =
            image.parsed().ok()?.platform().architecture == Platform::host().architecture;
        is_native.then(|| (digest, image.id.clone()))
    }

    /// Gives an image its digest and its tag. Returns whether one of them is new.
    async fn name(&self, reference: &Reference, digest: &str, id: &str) -> Result<bool> {
        let images = &self.engine.inner.images;
        let mut names = vec![Reference {
            tag: None,
            digest: Some(digest.to_owned()),
            ..reference.clone()
        }];
        if reference.digest.is_none() {
            names.push(reference.clone());
        }
        images.claim(self.owner, id).await?;
        let mut is_new = false;
        for name in &names {
            let known = images.find(&name.name());
            if known.map_or(true, |image| image.id != id) {
                images.name_for(self.owner, id, name).await?;
                is_new = true;
            }
        }
        self.say(json!({"status": format!("Digest: {digest}")}))
            .await;
        Ok(is_new)
    }

    async fn download(
        &self,
        repository: &Repository,
        name: &str,
        config: &Descriptor,
        layers: Vec<Descriptor>,
    ) -> Result<()> {
        let kind = config.media_type.as_str();
        if !matches!(kind, "" | "application/octet-stream") && !kind.contains(".image.") {
            return Err(Error::invalid(format!(
                "{name} is not an image: its configuration has the media type {kind:.100}"
            )));
        }
        let limit = usize::try_from(JSON_LIMIT).unwrap_or(usize::MAX);
        let file = repository.small_blob(config, limit).await?;
        let invalid = |error: &dyn std::fmt::Display| {
            Error::invalid(format!(
                "invalid image configuration {}: {error}",
                config.digest
            ))
        };
        let file = String::from_utf8(file).map_err(|error| invalid(&error))?;
        let parsed = ImageFile::parse_new(&file).map_err(|error| invalid(&error))?;
        if parsed.platform().os != "linux" {
            return Err(Error::invalid(format!(
                "image operating system {:?} cannot be used on this platform",
                parsed.os
            )));
        }
        let diff_ids = parsed.rootfs.diff_ids;
        if diff_ids.len() != layers.len() || !diff_ids.iter().all(|id| registry::is_digest(id)) {
            return Err(invalid(&"its layers are not those of the manifest"));
        }
        let inner = &self.engine.inner;
        inner.downloads.remove_old(crate::image::download::KEPT);
        let mut seen = BTreeSet::new();
        let mut missing = Vec::new();
        for (layer, diff_id) in layers.iter().zip(&diff_ids) {
            let report = Report::new(self.send, &layer.digest);
            if inner.images.layers.has(diff_id) {
                report.status("Already exists").await;
            } else if seen.insert(diff_id) {
                report.status("Pulling fs layer").await;
                missing.push((layer, diff_id, report));
            }
        }
        let layers = &inner.images.layers;
        let downloads = missing.iter().map(async |(layer, diff_id, report)| {
            let downloads = &inner.downloads;
            let is_verified = downloads
                .layer(&inner.images, repository, layer, diff_id, report)
                .await?;
            if is_verified && layer.media_type.ends_with("gzip") {
                let blob = Blob {
                    repository: name.to_owned(),
                    digest: layer.digest.clone(),
                    size: layer.size,
                };
                blobs::remember(layers, diff_id, blob);
            }
            Ok::<_, Error>(())
        });
        try_join_all(downloads).await?;
        inner.images.add_for(self.owner, file).await?;
        Ok(())
    }

    async fn say(&self, line: Value) {
        // This fails if the client has gone. Then the pull is cancelled.
        let _ = self.send.send(Ok(line)).await;
    }
}

/// Configuration and layers of the image, which an index has for each platform.
pub(crate) async fn for_platform(
    repository: &Repository,
    mut manifest: Manifest,
    wanted: Option<Platform>,
    reference: &Reference,
) -> Result<(Descriptor, Vec<Descriptor>)> {
    let platform = wanted.clone().unwrap_or_else(Platform::host_at_best);
    // The best one is the last.
    let mut candidates = Vec::new();
    for _ in 0..MANIFESTS {
        match manifest {
            Manifest::Image { config, layers } => return Ok((config, layers)),
            Manifest::Index(all) => candidates.extend(platform.choose(all).into_iter().rev()),
        }
        let Some(next) = candidates.pop() else { break };
        let fetched = repository.manifest(&next.digest).await;
        manifest = fetched.map_err(|error| failure(error, reference))?.manifest;
    }
    Err(Error::not_found(format!(
        "no matching manifest for {} in the manifest list entries",
        wanted.unwrap_or_else(Platform::host)
    )))
}

fn failure(error: registry::Error, reference: &Reference) -> Error {
    error.for_image(&reference.repository, &reference.name())
}
