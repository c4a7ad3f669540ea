//! Images, in either of Docker's stores.

use std::path::PathBuf;

use sha2::{Digest, Sha256};

#[derive(Clone, Debug, Default)]
pub struct Image {
    /// The digest of the configuration or, in containerd's store, of the manifest or index.
    pub id: String,
    /// The configuration's JSON.
    pub config: String,
    /// With tags or digests.
    pub names: Vec<String>,
    /// The lowest first. `None` if some of them are missing.
    pub layers: Option<Vec<Layer>>,
    /// The image is a step of a build, which Docker does not list.
    pub is_step: bool,
    /// In containerd's store: the manifest of the platform that `config` and `layers` belong to.
    pub manifest: String,
    /// The store has the image for more platforms.
    pub has_other_platforms: bool,
}

#[derive(Clone, Debug)]
pub struct Layer {
    pub diff_id: String,
    /// The unpacked files, in the form of overlayfs. containerd unpacks an image only when it needs to.
    pub files: Option<PathBuf>,
    pub tar: Tar,
}

/// Where the layer's tar can be had.
#[derive(Clone, Debug)]
pub enum Tar {
    /// Its headers, in the format of `tar-split`.
    Split(PathBuf),
    /// All of it, perhaps compressed.
    Blob(PathBuf),
}

/// The diff id of each layer in a configuration, and the chain id by which both stores find it.
pub fn chain(config: &str) -> Option<Vec<(String, String)>> {
    let config: serde_json::Value = serde_json::from_str(config).ok()?;
    let mut chain: Vec<(String, String)> = Vec::new();
    for diff_id in config["rootfs"]["diff_ids"]
        .as_array()
        .into_iter()
        .flatten()
    {
        let diff_id = diff_id.as_str().filter(|id| registry::is_digest(id))?;
        let id = chain.last().map_or(diff_id.to_owned(), |(_, below)| {
            format!(
                "sha256:{}",
                hex::encode(Sha256::digest(format!("{below} {diff_id}")))
            )
        });
        chain.push((diff_id.to_owned(), id));
    }
    Some(chain)
}
