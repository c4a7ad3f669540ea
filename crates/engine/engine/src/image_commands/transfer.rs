//! `docker import`, `load` and `save`.

use std::time::Duration;

use engine_types::{Error, Result};
use image_name::Reference;
use registry::Platform;
use serde_json::{Value, json};
use tokio::sync::mpsc;

use super::pin::PinnedLayers;
use crate::archive::chunks::{ChunkReader, ChunkWriter, Chunks};
use crate::engine::Engine;
use crate::error::blocking;
use crate::image::load;
use crate::image::save;

/// Progress messages in Docker's JSON (`{"status":…}`). An error ends the stream.
pub type Progress = mpsc::Receiver<Result<serde_json::Value>>;

impl Engine {
    /// [`progress`] for work that adds layers. If they fill the disk, they are removed again.
    pub(super) fn add_images<F>(
        &self,
        work: impl FnOnce(mpsc::Sender<Result<Value>>) -> F,
    ) -> Progress
    where
        F: Future<Output = Result<()>> + Send + 'static,
    {
        let engine = self.clone();
        progress(|send| {
            let work = work(send);
            async move {
                let result = work.await;
                if result.as_ref().is_err_and(disk::is_unwritable) {
                    engine.inner.downloads.remove_old(Duration::ZERO);
                    engine.sweep_layers_soon();
                }
                result
            }
        })
    }

    /// `docker import`: creates an image from the tar of a root file system, compressed or not.
    pub async fn image_import(
        &self,
        body: Chunks,
        reference: &str,
        message: &str,
        changes: &[String],
        platform: &str,
    ) -> Result<Progress> {
        let platform = Platform::parse(platform)?.unwrap_or_else(Platform::host);
        if platform.os != "linux" {
            return Err(Error::invalid(format!(
                "{platform}: operating system is not supported"
            )));
        }
        let reference = match reference {
            "" => None,
            name => Some(Reference::parse(name)?),
        };
        let message = if message.is_empty() {
            "Imported from -"
        } else {
            message
        }
        .to_owned();
        let changes = changes.to_vec();
        let engine = self.clone();
        Ok(self.add_images(async move |send| {
            let _images = engine.inner.images.removals.read().await;
            let inner = engine.inner.clone();
            let file = blocking(move || {
                load::import(
                    &inner.images.layers,
                    ChunkReader::new(body),
                    &message,
                    &changes,
                    platform,
                )
            })
            .await?;
            let id = engine.inner.images.add(file).await?;
            if let Some(reference) = &reference {
                engine.inner.images.tag(&id, reference).await?;
            }
            engine.image_event("import", &id, reference.as_ref().map(Reference::tagged));
            let _ = send.send(Ok(json!({"status": id}))).await;
            Ok(())
        }))
    }

    /// `docker load`: reads a docker-archive or an OCI layout.
    pub async fn image_load(&self, body: Chunks, platforms: &[&str]) -> Result<Progress> {
        let platforms = parse_platforms(platforms)?;
        let engine = self.clone();
        Ok(self.add_images(async move |send| {
            let images = &engine.inner.images;
            let _images = images.removals.read().await;
            // This waits for the end of the load.
            engine.sweep_layers_soon();
            let inner = engine.inner.clone();
            let found = blocking(move || {
                load::load(&inner.images.layers, ChunkReader::new(body), &platforms)
            })
            .await?;
            for found in found {
                let id = images.add(found.file).await?;
                let mut lines = Vec::new();
                for reference in &found.names {
                    let name = images.tag(&id, reference).await?;
                    lines.push(format!("Loaded image: {name}\n"));
                }
                if lines.is_empty() {
                    lines.push(format!("Loaded image ID: {id}\n"));
                }
                engine.image_event("load", &id, found.names.first().map(Reference::tagged));
                for line in lines {
                    let _ = send.send(Ok(json!({"stream": line}))).await;
                }
            }
            Ok(())
        }))
    }

    /// `docker save`. With `platforms`, each image must be for one of them.
    pub async fn image_save(&self, names: &[String], platforms: &[&str]) -> Result<Chunks> {
        let selected = save::select(&self.inner.images, names)?;
        let platforms = parse_platforms(platforms)?;
        for selected in selected.iter().filter(|_| !platforms.is_empty()) {
            let file = selected.image.parsed()?;
            if !platforms.iter().any(|wanted| file.fits(wanted)) {
                return Err(Error::not_found(format!(
                    "no suitable export target found for platform {}: the image is for {}",
                    platforms[0],
                    file.platform()
                )));
            }
        }
        let pinned = PinnedLayers::new(self, selected.iter().map(|s| s.image.clone()).collect())?;
        let (send, receive) = mpsc::channel(8);
        for image in &selected {
            self.image_event("save", &image.image.id, None);
        }
        let inner = self.inner.clone();
        tokio::task::spawn_blocking(move || {
            let mut out = ChunkWriter::new(send);
            let result = save::write(&inner.images, &selected, &mut out);
            drop(pinned);
            out.finish(result);
        });
        Ok(receive)
    }
}

fn parse_platforms(texts: &[&str]) -> Result<Vec<Platform>> {
    let parsed = texts
        .iter()
        .filter_map(|text| Platform::parse(text).transpose());
    parsed.collect()
}

/// Runs `work` in the background. Its error becomes the last item of the stream.
pub fn progress<F>(work: impl FnOnce(mpsc::Sender<Result<Value>>) -> F) -> Progress
where
    F: Future<Output = Result<()>> + Send + 'static,
{
    let (send, receive) = mpsc::channel(16);
    let work = work(send.clone());
    boxed::spawn(async move {
        if let Err(error) = work.await {
            let _ = send.send(Err(error)).await;
        }
    });
    receive
}
