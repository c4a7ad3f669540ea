//! Docker's own image store, with the storage driver overlay2.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use engine_types::Result;
use serde_json::Value;

use super::files;
use super::images::{Image, Layer, Tar, chain};

/// The store in a data root.
pub struct Overlay2<'a>(pub &'a Path);

impl Overlay2<'_> {
    fn records(&self) -> PathBuf {
        self.0.join("image/overlay2")
    }

    /// The storage drivers other than this one that have images.
    pub fn other_drivers(&self) -> Result<Vec<String>> {
        let mut others = Vec::new();
        for (driver, dir) in files::entries(&self.0.join("image"))? {
            // Docker 29 also has a file there, `identity-cache.db`.
            if driver != "overlay2"
                && !dir.is_file()
                && !files::entries(&dir.join("imagedb/content/sha256"))?.is_empty()
            {
                others.push(driver);
            }
        }
        Ok(others)
    }

    pub fn images(&self) -> Result<Vec<Image>> {
        let records = self.records();
        let file: Value = files::json(&records.join("repositories.json"))?.unwrap_or_default();
        let mut names = BTreeMap::<&str, Vec<String>>::new();
        let repositories = file["Repositories"].as_object().into_iter().flatten();
        for (name, id) in repositories
            .filter_map(|(_, names)| names.as_object())
            .flatten()
        {
            names
                .entry(id.as_str().unwrap_or_default())
                .or_default()
                .push(name.clone());
        }
        let mut parents = BTreeSet::new();
        for (_, dir) in files::entries(&records.join("imagedb/metadata/sha256"))? {
            parents.extend(files::text(&dir.join("parent"))?);
        }
        let mut images = Vec::new();
        for (hex, path) in files::entries(&records.join("imagedb/content/sha256"))? {
            let id = format!("sha256:{hex}");
            let names = names.remove(id.as_str()).unwrap_or_default();
            if registry::is_digest(&id) {
                let config = files::text(&path).ok().flatten().unwrap_or_default();
                let layers = chain(&config)
                    .and_then(|chain| chain.into_iter().map(|ids| self.layer(ids)).collect());
                images.push(Image {
                    is_step: names.is_empty() && parents.contains(&id),
                    id,
                    config,
                    names,
                    layers,
                    ..Image::default()
                });
            }
        }
        Ok(images)
    }

    fn layer(&self, (diff_id, chain_id): (String, String)) -> Option<Layer> {
        let record = self
            .records()
            .join("layerdb")
            .join(chain_id.replace(':', "/"));
        let files = self.folder(&record.join("cache-id"))?.join("diff");
        let split = record.join("tar-split.json.gz");
        (files.is_dir() && split.is_file()).then_some(Layer {
            diff_id,
            files: Some(files),
            tar: Tar::Split(split),
        })
    }

    /// The layer's folder that a file names.
    fn folder(&self, file: &Path) -> Option<PathBuf> {
        let name = std::fs::read_to_string(file).ok()?;
        let is_plain =
            !name.is_empty() && name.bytes().all(|c| c.is_ascii_alphanumeric() || c == b'-');
        is_plain.then(|| self.0.join("overlay2").join(name))
    }

    /// Where a container's writable layer belongs.
    pub fn writable_layer(&self, container: &str) -> Option<PathBuf> {
        let record = self.records().join("layerdb/mounts").join(container);
        Some(self.folder(&record.join("mount-id"))?.join("diff"))
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn a_file_among_the_drivers_folders_is_no_driver() {
        let root = tempfile::tempdir().unwrap();
        let images = root.path().join("image/vfs/imagedb/content/sha256");
        fs::create_dir_all(&images).unwrap();
        fs::write(images.join("1"), "{}").unwrap();
        fs::write(root.path().join("image/identity-cache.db"), "").unwrap();
        assert_eq!(Overlay2(root.path()).other_drivers().unwrap(), ["vfs"]);
    }
}
