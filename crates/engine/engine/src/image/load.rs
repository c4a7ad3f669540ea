//! Reads the archives of `docker import` and `docker load`.

use std::cell::Cell;
use std::io::Read;

use engine_types::id::is_id;
use engine_types::{Error, Result, Time, container};
use image_name::Reference;
use registry::Platform;
use serde::Deserialize;

use super::changes;
use super::layers::{Layers, check_diff_id};
use super::load_archive::{File, Files, TOTAL_LIMIT, too_large};
use crate::error::Doing;
use crate::model::image::{History, ImageFile, RootFs};

const NESTED_INDEXES: usize = 16;

/// An image from an archive. Its layers are already stored.
pub(crate) struct Found {
    pub file: String,
    pub names: Vec<Reference>,
}

/// Stores a root file system as a layer. Returns the configuration file for an image of it.
pub(crate) fn import(
    layers: &Layers,
    stream: impl Read + Send,
    message: &str,
    changes: &[String],
    platform: Platform,
) -> Result<String> {
    let mut config = container::Config::default();
    for change in changes {
        changes::apply(&mut config, &[], change)?;
    }
    let diff_id = layers.add(stream, None)?;
    let now = Time::now();
    let file = ImageFile {
        architecture: platform.architecture,
        variant: platform.variant,
        comment: message.to_owned(),
        config: Some(config),
        created: Some(now.clone()),
        history: vec![History {
            created: Some(now),
            comment: message.to_owned(),
            ..History::default()
        }],
        os: platform.os,
        rootfs: RootFs {
            r#type: "layers".to_owned(),
            diff_ids: vec![diff_id],
        },
        ..ImageFile::default()
    };
    serde_json::to_string(&file).doing("describe the image")
}

/// Reads a docker-archive (`manifest.json`) or an OCI layout (`index.json`). With `platforms`, images for others are left out.
/// It may store layers that no image needs.
pub(crate) fn load(
    layers: &Layers,
    stream: impl Read + Send,
    platforms: &[Platform],
) -> Result<Vec<Found>> {
    let archive = Archive {
        layers,
        files: Files::read(layers, stream)?,
        platforms,
        json_read: Cell::new(0),
    };
    let found = if archive.has("manifest.json") {
        archive.docker_archive()
    } else if archive.has("index.json") {
        archive.oci_layout()
    } else {
        Err(Error::invalid(
            "the archive holds no image: it has neither manifest.json nor index.json",
        ))
    }?;
    if let ([], [platform, ..]) = (found.as_slice(), platforms) {
        return Err(Error::not_found(format!(
            "the archive has no image for {platform}"
        )));
    }
    Ok(found)
}

struct Archive<'a> {
    layers: &'a Layers,
    files: Files,
    platforms: &'a [Platform],
    /// Bytes of JSON that were read. An archive can name the same large file again and again.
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
    digest: String,
    #[serde(default)]
    annotations: std::collections::BTreeMap<String, String>,
}

#[derive(Deserialize)]
struct Index {
    manifests: Vec<Descriptor>,
}

impl Archive<'_> {
    fn has(&self, path: &str) -> bool {
        self.files.get(path).is_some()
    }

    fn text(&self, path: &str) -> Result<String> {
        let text = match self.files.get(path) {
            Some(File::Bytes(bytes)) => String::from_utf8_lossy(bytes).into_owned(),
            Some(File::Layer(Err(error))) => {
                return Err(error.clone().context(format!("invalid archive: {path}")));
            }
            _ => return Err(missing(path)),
        };
        self.json_read.set(self.json_read.get() + text.len());
        if self.json_read.get() > TOTAL_LIMIT {
            return Err(too_large());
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
            .filter_map(|item| {
                let layers = item.layers.unwrap_or_default();
                let names = item.repo_tags.unwrap_or_default();
                self.image(&item.config, &layers, &names).transpose()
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
            let Some((config, layers)) = self.for_platform(&descriptor.digest)? else {
                continue;
            };
            let layers = layers.iter().map(|layer| blob(&layer.digest));
            let layers = layers.collect::<Result<Vec<_>>>()?;
            let names: Vec<String> = name.into_iter().cloned().collect();
            found.extend(self.image(&blob(&config.digest)?, &layers, &names)?);
        }
        Ok(found)
    }

    /// Configuration and layers of a manifest or, if it is an index, of the image for the wanted platform. `None` for what is
    /// no image, such as an attestation.
    fn for_platform(
        &self,
        digest: &str,
    ) -> Result<Option<(registry::Descriptor, Vec<registry::Descriptor>)>> {
        let host = [Platform::host_at_best()];
        let platforms = if self.platforms.is_empty() {
            &host
        } else {
            self.platforms
        };
        let mut path = blob(digest)?;
        for _ in 0..NESTED_INDEXES {
            let all = match registry::Manifest::parse(self.text(&path)?.as_bytes()) {
                Ok(registry::Manifest::Image { config, layers }) => {
                    let is_layer =
                        |layer: &registry::Descriptor| !layer.media_type.ends_with("json");
                    return Ok(layers.iter().all(is_layer).then_some((config, layers)));
                }
                Ok(registry::Manifest::Index(all)) => all,
                Err(error) => {
                    return Err(Error::invalid(format!("invalid archive: {path}: {error}")));
                }
            };
            // An archive often has only one platform of those that its index names.
            let fitting = platforms
                .iter()
                .flat_map(|platform| platform.choose(all.clone()));
            let mut paths = fitting.filter_map(|manifest| blob(&manifest.digest).ok());
            let Some(next) = paths.find(|path| self.has(path)) else {
                break;
            };
            path = next;
        }
        let platform = self
            .platforms
            .first()
            .cloned()
            .unwrap_or_else(Platform::host);
        Err(Error::not_found(format!(
            "no matching manifest for {platform} in the archive"
        )))
    }

    /// Stores an image's layers. `None` if it is for a platform that is not wanted.
    fn image(&self, config: &str, layers: &[String], names: &[String]) -> Result<Option<Found>> {
        let file = self.text(config)?;
        let parsed = ImageFile::parse_new(&file)
            .map_err(|error| Error::invalid(format!("invalid archive: {config}: {error}")))?;
        if !self.platforms.is_empty() && !self.platforms.iter().any(|wanted| parsed.fits(wanted)) {
            return Ok(None);
        }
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
            match self.files.get(layer) {
                Some(File::Bytes(bytes)) => {
                    self.layers.add(bytes.as_slice(), Some(diff_id))?;
                }
                Some(File::Layer(found)) => check_diff_id(diff_id, &found.clone()?)?,
                _ => return Err(missing(layer)),
            }
        }
        Ok(Some(Found {
            file,
            names: names
                .iter()
                .map(|name| Reference::parse(name))
                .collect::<Result<_>>()?,
        }))
    }
}

fn missing(path: &str) -> Error {
    Error::invalid(format!(
        "invalid archive: {path} is missing or not a regular file"
    ))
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
