//! containerd's image store with the snapshotter overlayfs, which new installations of Docker 29 use.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use engine_types::Result;
use registry::{Manifest, Platform};

use super::bolt::Bucket;
use super::files;
use super::images::{Image, Layer, Tar, chain};

pub const DATABASE: &str = "io.containerd.metadata.v1.bolt/meta.db";
const NAMESPACE: &str = "moby";
const SNAPSHOTTER: &str = "io.containerd.snapshotter.v1.overlayfs";

pub struct Containerd {
    root: PathBuf,
    /// Folders by chain id or container id.
    snapshots: BTreeMap<String, PathBuf>,
}

impl Containerd {
    pub fn open(root: &Path) -> Result<Self> {
        let dir = root.join(SNAPSHOTTER);
        let all = Bucket::read(&dir.join("metadata.db"), &["v1", "snapshots"])?;
        let snapshot = |(key, fields): (&String, &Bucket)| {
            // The key is `namespace/number/name`, the id a varint.
            let (_, name) = key
                .strip_prefix(NAMESPACE)?
                .strip_prefix('/')?
                .split_once('/')?;
            let id = fields.values.get("id")?.iter().rev();
            let id = id.fold(0u64, |id, byte| id << 7 | u64::from(byte & 0x7f));
            Some((name.to_owned(), dir.join(format!("snapshots/{id}/fs"))))
        };
        Ok(Self {
            root: root.to_owned(),
            snapshots: all.buckets.iter().filter_map(snapshot).collect(),
        })
    }

    /// Where a container's writable layer belongs.
    pub fn writable_layer(&self, container: &str) -> Option<PathBuf> {
        self.snapshots.get(container).cloned()
    }

    /// Lists the images. If one has several platforms, takes the one that suits this host best.
    pub fn images(&self) -> Result<Vec<Image>> {
        let file = self.root.join(DATABASE);
        let mut names = BTreeMap::<String, Vec<String>>::new();
        for (name, fields) in Bucket::read(&file, &["v1", NAMESPACE, "images"])?.buckets {
            if let Some(digest) = fields
                .buckets
                .get("target")
                .and_then(|t| t.values.get("digest"))
            {
                let names = names
                    .entry(String::from_utf8_lossy(digest).into())
                    .or_default();
                names.extend(Some(name).filter(|name| !name.starts_with("moby-dangling@")));
            }
        }
        let image = |(id, mut names): (String, Vec<String>)| {
            // Docker also finds an image by its repository and its id.
            for name in names.clone().iter().filter(|name| !name.contains('@')) {
                names.push(format!("{name}@{id}"));
            }
            let found = self.find(&id, 3).unwrap_or_default();
            Image { id, names, ..found }
        };
        Ok(names.into_iter().map(image).collect())
    }

    fn blob(&self, digest: &str) -> Option<PathBuf> {
        let blobs = self.root.join("io.containerd.content.v1.content/blobs");
        Some(blobs.join(digest.replace(':', "/")))
            .filter(|path| registry::is_digest(digest) && path.is_file())
    }

    /// The configuration and layers of a manifest that is there completely.
    fn find(&self, digest: &str, depth: u32) -> Option<Image> {
        match Manifest::parse(&std::fs::read(self.blob(digest)?).ok()?).ok()? {
            Manifest::Index(mut manifests) => {
                let depth = depth.checked_sub(1)?;
                // Attestations.
                manifests.retain(|m| m.platform.as_ref().is_none_or(|p| p.os != "unknown"));
                let best = Platform::host().choose(manifests.clone());
                let all = best.iter().chain(&manifests);
                let mut complete = all.filter_map(|m| self.find(&m.digest, depth));
                let mut image = complete.next()?;
                image.has_other_platforms |= complete.any(|other| other.manifest != image.manifest);
                Some(image)
            }
            Manifest::Image { config, layers } => {
                let config = files::text(&self.blob(&config.digest)?).ok()??;
                let chain = chain(&config).filter(|chain| chain.len() == layers.len())?;
                let layers = chain
                    .into_iter()
                    .zip(layers)
                    .map(|((diff_id, chain_id), blob)| {
                        Some(Layer {
                            diff_id,
                            files: self.snapshots.get(&chain_id).cloned(),
                            tar: Tar::Blob(self.blob(&blob.digest)?),
                        })
                    });
                Some(Image {
                    config,
                    layers: Some(layers.collect::<Option<_>>()?),
                    manifest: digest.to_owned(),
                    ..Image::default()
                })
            }
        }
    }
}
