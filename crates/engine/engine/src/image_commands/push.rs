//! `docker push`: sends images to registries.

use std::collections::BTreeSet;
use std::io::{self, Write};

use engine_types::{Error, Result};
use futures_util::future::try_join_all;
use image_name::{Reference, canonical};
use registry::{Access, Credentials, Descriptor, Repository};
use serde_json::{Value, json};
use tokio::sync::mpsc;

use super::blobs::{self, Blob};
use super::transfer::{Progress, progress};
use crate::archive::chunks::ChunkWriter;
use crate::archive::gzip;
use crate::engine::Engine;
use crate::error::{Doing, blocking};
use crate::image::report::Report;
use crate::sha256::Hashing;

const CONFIG_TYPE: &str = "application/vnd.docker.container.image.v1+json";
pub(crate) const LAYER_TYPE: &str = "application/vnd.docker.image.rootfs.diff.tar.gzip";
const MANIFEST_TYPE: &str = "application/vnd.docker.distribution.manifest.v2+json";
/// Attempts to upload a blob, the first one included.
const ATTEMPTS: u32 = 5;
/// Other repositories that a layer is tried to be mounted from.
const MOUNTS: usize = 3;

impl Engine {
    /// `docker push`. Without a tag, all tags of the repository are pushed. `auth` is the header `X-Registry-Auth`.
    pub async fn image_push(&self, reference: &str, auth: &str) -> Result<Progress> {
        let reference = Reference::parse(reference)?;
        if reference.digest.is_some() {
            return Err(Error::invalid("cannot push a digest reference"));
        }
        let credentials = Credentials::from_header(auth)?;
        let engine = self.clone();
        Ok(progress(async move |send| {
            tokio::select! {
                result = push(&engine, &reference, &credentials, &send) => result,
                () = send.closed() => Err(Error::system("the client has gone")),
            }
        }))
    }
}

async fn push(
    engine: &Engine,
    reference: &Reference,
    credentials: &Credentials,
    send: &mpsc::Sender<Result<Value>>,
) -> Result<()> {
    let name = canonical(&reference.repository);
    let say = async |line: Value| {
        let _ = send.send(Ok(line)).await;
    };
    say(json!({"status": format!("The push refers to repository [{name}]")})).await;
    let images = &engine.inner.images;
    let mut tags = images.tags_of(&reference.repository);
    if tags.is_empty() {
        return Err(Error::not_found(format!(
            "An image does not exist locally with the tag: {}",
            reference.repository
        )));
    }
    if reference.tag.is_some() {
        tags.retain(|tag| *tag == reference.tagged());
        if tags.is_empty() {
            return Err(Error::not_found(format!(
                "tag does not exist: {}",
                reference.tagged()
            )));
        }
    }
    let registries = engine.inner.registries();
    let target = registries.open(&name, Access::Push, credentials).await?;
    for tagged in tags {
        let tag = Reference::parse(&tagged)?;
        let pushed = push_image(engine, &target, &name, &tagged, send).await?;
        let shown = tag.tag.as_deref().unwrap_or("latest");
        target.put_manifest(shown, pushed.manifest.clone()).await?;
        let digest = registry::digest(&pushed.manifest);
        let digested = Reference {
            tag: None,
            digest: Some(digest.clone()),
            ..tag.clone()
        };
        // The image may have been removed meanwhile.
        let _ = images.name(&pushed.id, &digested).await;
        engine.image_event("push", &tagged, Some(reference.repository.clone()));
        let size = pushed.manifest.len();
        say(json!({"status": format!("{shown}: digest: {digest} size: {size}")})).await;
        say(json!({"progressDetail": {}, "aux": {"Tag": shown, "Digest": digest, "Size": size}}))
            .await;
    }
    Ok(())
}

struct Pushed {
    id: String,
    manifest: Vec<u8>,
}

/// Uploads layers and configuration. Returns the manifest that belongs to them.
async fn push_image(
    engine: &Engine,
    target: &Repository,
    name: &str,
    tagged: &str,
    send: &mpsc::Sender<Result<Value>>,
) -> Result<Pushed> {
    let images = &engine.inner.images;
    // Its layers must stay until they are sent.
    let _images = images.removals.read().await;
    let image = images.find(tagged)?;
    let diff_ids = image.parsed()?.rootfs.diff_ids;
    // An image may contain the same layer twice. Upload the top layer first, like Docker.
    let mut seen = BTreeSet::new();
    let mut uploads = Vec::new();
    for diff_id in diff_ids.iter().rev().filter(|id| seen.insert(*id)) {
        let report = Report::new(send, diff_id);
        report.status("Preparing").await;
        uploads.push(async move {
            let layer = Layer {
                engine,
                target,
                name,
                diff_id,
                report,
            };
            Ok::<_, Error>((diff_id, layer.push().await?))
        });
    }
    let uploaded: std::collections::BTreeMap<_, _> =
        try_join_all(uploads).await?.into_iter().collect();
    let config = image.file.as_bytes().to_vec();
    let config_size = config.len() as u64;
    let upload = || async {
        if target.blob_size(&image.id).await?.is_none()
            && let Some(upload) = target.upload(None).await?
        {
            upload.finish(&image.id, config.clone()).await?;
        }
        Ok(())
    };
    with_retries(&Report::new(send, &image.id), upload).await?;
    let config = Descriptor {
        media_type: CONFIG_TYPE.to_owned(),
        size: config_size,
        digest: image.id.clone(),
        platform: None,
    };
    let layers = diff_ids.iter().map(|id| uploaded[id].clone());
    Ok(Pushed {
        id: image.id.clone(),
        manifest: manifest(config, layers.collect())?,
    })
}

pub(crate) fn manifest(config: Descriptor, layers: Vec<Descriptor>) -> Result<Vec<u8>> {
    let manifest =
        json!({"schemaVersion": 2, "mediaType": MANIFEST_TYPE, "config": config, "layers": layers});
    serde_json::to_vec_pretty(&manifest).doing("write the manifest")
}

pub(crate) async fn with_retries<T, F>(report: &Report, upload: impl Fn() -> F) -> Result<T>
where
    F: Future<Output = registry::Result<T>>,
{
    for failed in 1..ATTEMPTS {
        match upload().await {
            Err(error) if error.is_temporary() => report.wait_to_retry(failed, &error).await,
            done => return Ok(done?),
        }
    }
    Ok(upload().await?)
}

struct Layer<'a> {
    engine: &'a Engine,
    target: &'a Repository,
    /// The target's full name.
    name: &'a str,
    diff_id: &'a str,
    report: Report,
}

impl Layer<'_> {
    async fn push(&self) -> Result<Descriptor> {
        let layers = &self.engine.inner.images.layers;
        let _slot = self
            .engine
            .inner
            .uploads
            .acquire()
            .await
            .doing("wait for other layers")?;
        let known = blobs::known(layers, self.diff_id);
        let blob = match self.find(known.iter()).await? {
            Some(blob) => blob,
            None => with_retries(&self.report, || self.upload()).await?,
        };
        let descriptor = Descriptor {
            media_type: LAYER_TYPE.to_owned(),
            size: blob.size,
            digest: blob.digest.clone(),
            platform: None,
        };
        blobs::remember(layers, self.diff_id, blob);
        Ok(descriptor)
    }

    /// Looks for a blob of this layer that the registry has already.
    async fn find(&self, known: impl Iterator<Item = &Blob> + Clone) -> Result<Option<Blob>> {
        let found = |blob: &Blob| Blob {
            repository: self.name.to_owned(),
            ..blob.clone()
        };
        let mut asked = BTreeSet::new();
        for blob in known.clone().filter(|blob| asked.insert(&blob.digest)) {
            if self.target.blob_size(&blob.digest).await?.is_some() {
                self.report.status("Layer already exists").await;
                return Ok(Some(found(blob)));
            }
        }
        let registry = |name: &str| {
            name.split_once('/')
                .map(|(registry, _)| registry.to_owned())
        };
        let beside = known.filter(|blob| registry(&blob.repository) == registry(self.name));
        for blob in beside
            .filter(|blob| blob.repository != self.name)
            .take(MOUNTS)
        {
            let path = blob.repository.split_once('/').map_or("", |(_, path)| path);
            // A registry that refuses to mount gets the blob by upload.
            if let Ok(None) = self.target.upload(Some((&blob.digest, path))).await {
                self.report.status(&format!("Mounted from {path}")).await;
                return Ok(Some(found(blob)));
            }
        }
        Ok(None)
    }

    async fn upload(&self) -> registry::Result<Blob> {
        let own = |error: Error| registry::Error::Fatal(error.message);
        let Some(mut upload) = self.target.upload(None).await? else {
            return Err(registry::Error::Fatal(
                "the registry refused to start an upload".into(),
            ));
        };
        let (send, receive) = mpsc::channel(8);
        let (layers, diff_id) = (
            self.engine.inner.images.layers.clone(),
            self.diff_id.to_owned(),
        );
        let (report, total) = (
            self.report.clone(),
            layers.meta(&diff_id).map_err(own)?.tar_size,
        );
        let compress = blocking(move || {
            let out = Hashing::new(ChunkWriter::new(send));
            let mut tar = Counted {
                inner: gzip::Encoder::new(out).doing("compress a layer")?,
                written: 0,
                total,
                report,
            };
            let result = layers.write_tar(&diff_id, &mut tar);
            // This fails if nobody reads any more. What was sent is not completed then.
            let out = tar.inner.finish().doing("compress a layer")?;
            out.inner.finish(result.clone());
            result?;
            let digest = out.hasher.digest();
            Ok((digest, out.size))
        });
        // If the registry gives up, its error says why; the compressor's only that nobody reads.
        let (sent, compressed) = tokio::join!(upload.send(receive), compress);
        sent?;
        let (digest, size) = compressed.map_err(own)?;
        upload.finish(&digest, Vec::new()).await?;
        self.report.status("Pushed").await;
        Ok(Blob {
            repository: self.name.to_owned(),
            digest,
            size,
        })
    }
}

/// Reports how much of the layer has been read.
struct Counted<W: Write> {
    inner: gzip::Encoder<W>,
    written: u64,
    total: u64,
    report: Report,
}

impl<W: Write> Write for Counted<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.inner.write(bytes)?;
        self.written += written as u64;
        self.report.progress("Pushing", self.written, self.total);
        Ok(written)
    }
    fn flush(&mut self) -> io::Result<()> {
        self.inner.flush()
    }
}
