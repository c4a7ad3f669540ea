//! `docker plugin push`: sends a plugin as it was created or installed, without its settings and volumes.

use std::io::{Read as _, Write as _};
use std::path::Path;

use engine_types::{Error, Result};
use image_name::{Reference, canonical};
use registry::{Access, Credentials, Descriptor, Repository};
use serde_json::{Value, json};
use tokio::sync::mpsc;

use crate::archive::chunks::ChunkWriter;
use crate::engine::Engine;
use crate::error::{Doing, blocking};
use crate::image::report::Report;
use crate::image_commands::push::{LAYER_TYPE, manifest, with_retries};
use crate::image_commands::transfer::{Progress, progress};
use crate::plugin::store::{PluginFolder, PluginRecord};

pub(super) const CONFIG_TYPE: &str = "application/vnd.docker.plugin.v1+json";

impl Engine {
    /// `auth` is the header `X-Registry-Auth`.
    pub fn plugin_push(&self, name: &str, auth: &str) -> Result<Progress> {
        let installed = self.inner.plugins.find(name)?;
        let credentials = Credentials::from_header(auth)?;
        let engine = self.clone();
        Ok(progress(async move |send| {
            let record = installed.record();
            tokio::select! {
                result = engine.push_plugin(&installed.folder, &record, &credentials, &send) => result,
                () = send.closed() => Err(Error::system("the client has gone")),
            }
        }))
    }

    async fn push_plugin(
        &self,
        folder: &PluginFolder,
        record: &PluginRecord,
        credentials: &Credentials,
        send: &mpsc::Sender<Result<Value>>,
    ) -> Result<()> {
        let say = async |line: Value| {
            let _ = send.send(Ok(line)).await;
        };
        let reference = Reference::parse(&record.plugin.name)?;
        let name = canonical(&reference.repository);
        say(json!({"status": format!("The push refers to repository [{name}]")})).await;
        let registries = self.inner.registries().for_plugins();
        let target = registries.open(&name, Access::Push, credentials).await?;
        let push = async |digest: &String, media_type: &str| {
            let path = folder.blob(digest);
            let file = path.metadata().doing(format!("read {}", path.display()))?;
            let blob = Descriptor {
                media_type: media_type.to_owned(),
                size: file.len(),
                digest: digest.clone(),
                platform: None,
            };
            let report = Report::new(send, digest);
            with_retries(&report, || upload(&target, &path, &blob, &report)).await?;
            Ok::<_, Error>(blob)
        };
        let mut layers = Vec::new();
        for digest in &record.blobsums {
            layers.push(push(digest, LAYER_TYPE).await?);
        }
        let manifest = manifest(push(&record.config, CONFIG_TYPE).await?, layers)?;
        let tag = reference.tag.as_deref().unwrap_or("latest");
        let digest = registry::digest(&manifest);
        let size = manifest.len();
        target.put_manifest(tag, manifest).await?;
        self.plugin_event("push", &record.plugin);
        say(json!({"status": format!("{tag}: digest: {digest} size: {size}")})).await;
        say(json!({"progressDetail": {}, "aux": {"Tag": tag, "Digest": digest, "Size": size}}))
            .await;
        Ok(())
    }
}

async fn upload(
    target: &Repository,
    path: &Path,
    blob: &Descriptor,
    report: &Report,
) -> registry::Result<()> {
    if target.blob_size(&blob.digest).await?.is_some() {
        report.status("Layer already exists").await;
        return Ok(());
    }
    let Some(mut upload) = target.upload(None).await? else {
        return Err(registry::Error::Fatal(
            "the registry refused to start an upload".into(),
        ));
    };
    let (send, receive) = mpsc::channel(8);
    let reading = {
        let path = path.to_owned();
        let report = report.clone();
        let size = blob.size;
        blocking(move || {
            let mut out = ChunkWriter::new(send);
            let copied = copy(&path, &mut out, |sent| {
                report.progress("Pushing", sent, size)
            });
            out.finish(copied.doing(format!("send {}", path.display())));
            Ok(())
        })
    };
    // An error of the reader ends the upload, which reports it.
    let (sent, _) = tokio::join!(upload.send(receive), reading);
    sent?;
    upload.finish(&blob.digest, Vec::new()).await?;
    report.status("Pushed").await;
    Ok(())
}

fn copy(path: &Path, out: &mut ChunkWriter, report: impl Fn(u64)) -> std::io::Result<()> {
    let mut file = std::fs::File::open(path)?;
    let mut buffer = vec![0; 64 << 10];
    let mut sent = 0;
    loop {
        let length = file.read(&mut buffer)?;
        if length == 0 {
            return Ok(());
        }
        out.write_all(&buffer[..length])?;
        sent += length as u64;
        report(sent);
    }
}
