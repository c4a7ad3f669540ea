//! Reads the archives of `docker import` and `docker load`.

use std::cell::Cell;
use std::io::Read;
use std::path::Path;

use engine_types::{Error, Result, Time, container};
use serde::Deserialize;

use super::changes;
use super::file::{History, ImageFile, RootFs, architecture};
use super::layers::Layers;
use super::reference::{Reference, is_id};
use crate::archive::{compression, unpack};
use crate::error::Doing;
use crate::files::root::Root;

/// Limit for manifests and configurations, which are read into memory.
pub(crate) const JSON_LIMIT: u64 = 16 << 20;
/// Limit for all of them in one archive, which can name the same large file again and again.
const TOTAL_JSON_LIMIT: usize = 128 << 20;

/// An image from an archive. Its layers are already stored.
pub(crate) struct Found {
    pub file: String,
    pub names: Vec<Reference>,
}

/// Stores a root file system as a layer. Returns the configuration file for an image of it.
pub(crate) fn import(
    layers: &Layers,
    stream: impl Read,
    message: &str,
    changes: &[String],
) -> Result<String> {
    let mut config = container::Config::default();
    for change in changes {
        changes::apply(&mut config, change)?;
    }
    let diff_id = layers.add(stream, None)?;
    let now = Time::now();
    let file = ImageFile {
        architecture: architecture().to_owned(),
        comment: message.to_owned(),
        config: Some(config),
        created: Some(now.clone()),
        history: vec![History {
            created: Some(now),
            comment: message.to_owned(),
            ..History::default()
        }],
        os: "linux".to_owned(),
        rootfs: RootFs {
            r#type: "layers".to_owned(),
            diff_ids: vec![diff_id],
        },
        ..ImageFile::default()
    };
    serde_json::to_string(&file).doing("describe the image")
}

/// Reads a docker-archive (`manifest.json`) or an OCI layout (`index.json`). `spool` is an empty folder to unpack it in.
pub(crate) fn load(layers: &Layers, stream: impl Read, spool: &Path) -> Result<Vec<Found>> {
    let root = Root::open(spool).doing("open the spool directory")?;
    unpack::unpack(
        compression::reader(stream)?,
        &root,
        unpack::Options {
            prefix: Path::new(""),
            whiteouts: false,
            split: None,
            owner: None,
            keep_folders: false,
        },
    )
    .map_err(|error| unpack::failed("error processing tar file", &error))?;
    let archive = Archive::new(layers, root);
    if archive.has("manifest.json") {
        archive.docker_archive()
    } else if archive.has("index.json") {
        archive.oci_layout()
    } else {
        Err(Error::invalid(
            "the archive holds no image: it has neither manifest.json nor index.json",
        ))
    }
}

/// Reads a folder with one image, as buildah writes it (`dir:`): `manifest.json`, and each blob in a file named by its digest.
pub(crate) fn directory(layers: &Layers, dir: &Path) -> Result<Found> {
    let root = Root::open(dir).doing("open the built image")?;
    let archive = Archive::new(layers, root);
    let manifest: Manifest = archive.json("manifest.json")?;
    let file = |blob: &Descriptor| blob.digest.replace("sha256:", "");
    let layers: Vec<String> = manifest.layers.iter().map(file).collect();
    archive.image(&file(&manifest.config), &layers, &[])
}

struct Archive<'a> {
    layers: &'a Layers,
    root: Root,
    /// Bytes of JSON that were read.
    json_read: Cell<usize>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ManifestItem {
    config: String,
    repo_tags: Option<Vec<String>>,
    layers: Option<Vec<String>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Descriptor {
    #[serde(default)]
    media_type: String,
    digest: String,
    #[serde(default)]
    annotations: std::collections::BTreeMap<String, String>,
    platform: Option<Platform>,
}

#[derive(Deserialize)]
struct Platform {
    architecture: String,
    os: String,
}

#[derive(Deserialize)]
struct Index {
    manifests: Vec<Descriptor>,
}

#[derive(Deserialize)]
struct Manifest {
    config: Descriptor,
    layers: Vec<Descriptor>,
}

impl<'a> Archive<'a> {
    fn new(layers: &'a Layers, root: Root) -> Self {
        Self {
            layers,
            root,
            json_read: Cell::new(0),
        }
    }

    fn has(&self, path: &str) -> bool {
        self.root.node(Path::new(path)).is_ok()
    }

    fn text(&self, path: &str) -> Result<String> {
        let text = self
            .root
            .read_text(path, JSON_LIMIT)
            .map_err(|error| Error::invalid(format!("invalid archive: {path}: {error}")))?;
        if text.is_empty() {
            return Err(Error::invalid(format!(
                "invalid archive: {path} is missing"
            )));
        }
        self.json_read.set(self.json_read.get() + text.len());
        if self.json_read.get() > TOTAL_JSON_LIMIT {
            return Err(Error::invalid(format!(
                "the archive's manifests and configurations are larger than {} MiB: load fewer images at once",
                TOTAL_JSON_LIMIT >> 20
            )));
        }
        Ok(text)
    }

    fn json<T: serde::de::DeserializeOwned>(&self, path: &str) -> Result<T> {
        engine_types::from_json(self.text(path)?.as_bytes())
            .map_err(|error| Error::invalid(format!("invalid archive: {path}: {error}")))
    }

    fn docker_archive(&self) -> Result<Vec<Found>> {
        let items: Vec<ManifestItem> = self.json("manifest.json")?;
        items
            .into_iter()
            .map(|item| {
                let layers = item.layers.unwrap_or_default();
                let names = item.repo_tags.unwrap_or_default();
                self.image(&item.config, &layers, &names)
            })
            .collect()
    }

    fn oci_layout(&self) -> Result<Vec<Found>> {
        let index: Index = self.json("index.json")?;
        let mut found = Vec::new();
        for descriptor in &index.manifests {
            let name = descriptor
                .annotations
                .get("io.containerd.image.name")
                .or_else(|| {
                    descriptor
                        .annotations
                        .get("org.opencontainers.image.ref.name")
                })
                .filter(|name| Reference::parse(name).is_ok());
            let manifest: Manifest = self.json(&blob(&self.for_this_platform(descriptor)?)?)?;
            let layers = manifest
                .layers
                .iter()
                .map(|layer| blob(&layer.digest))
                .collect::<Result<Vec<_>>>()?;
            let names: Vec<String> = name.into_iter().cloned().collect();
            found.push(self.image(&blob(&manifest.config.digest)?, &layers, &names)?);
        }
        Ok(found)
    }

    /// The digest of the manifest for this platform, if `descriptor` is an index. Otherwise its own digest.
    fn for_this_platform(&self, descriptor: &Descriptor) -> Result<String> {
        if !descriptor.media_type.contains("index") && !descriptor.media_type.contains("list") {
            return Ok(descriptor.digest.clone());
        }
        let index: Index = self.json(&blob(&descriptor.digest)?)?;
        index
            .manifests
            .iter()
            .find(|manifest| {
                manifest.platform.as_ref().is_some_and(|platform| {
                    platform.os == "linux" && platform.architecture == architecture()
                })
            })
            .map(|manifest| manifest.digest.clone())
            .ok_or_else(|| {
                Error::not_found(format!(
                    "no matching manifest for linux/{} in the archive",
                    architecture()
                ))
            })
    }

    fn image(&self, config: &str, layers: &[String], names: &[String]) -> Result<Found> {
        let file = self.text(config)?;
        let parsed = ImageFile::parse_new(&file)
            .map_err(|error| Error::invalid(format!("invalid archive: {config}: {error}")))?;
        let diff_ids = &parsed.rootfs.diff_ids;
        if diff_ids.len() != layers.len() {
            return Err(Error::invalid(format!(
                "invalid manifest, layers length mismatch: expected {}, got {}",
                diff_ids.len(),
                layers.len()
            )));
        }
        for (diff_id, layer) in diff_ids.iter().zip(layers) {
            if !diff_id.strip_prefix("sha256:").is_some_and(is_id) {
                return Err(Error::invalid(format!("invalid diffID {diff_id:?}")));
            }
            if self.layers.has(diff_id) {
                continue;
            }
            let stream = self
                .root
                .open_file(Path::new(layer))
                .map_err(|error| Error::invalid(format!("invalid archive: {layer}: {error}")))?;
            self.layers.add(stream, Some(diff_id))?;
        }
        Ok(Found {
            file,
            names: names
                .iter()
                .map(|name| Reference::parse(name))
                .collect::<Result<_>>()?,
        })
    }
}

/// The path of a blob in an OCI layout.
fn blob(digest: &str) -> Result<String> {
    match digest.strip_prefix("sha256:") {
        Some(hex) if is_id(hex) => Ok(format!("blobs/sha256/{hex}")),
        _ => Err(Error::invalid(format!(
            "invalid archive: unsupported digest {digest:?}"
        ))),
    }
}
