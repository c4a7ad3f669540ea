//! Remembers in which repositories a layer is stored, and under which digest: `layers/<diff id>/verified-blobs.json`.
//!
//! So a push need not compress and upload what the registry has. Nothing is lost with this file.
//! The `blobs.json` of 0.4.0 and before is not read, because it may name blobs that no pull has verified.

use std::collections::VecDeque;
use std::path::PathBuf;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::image::layers::Layers;

/// Entries that are kept for each layer.
const LIMIT: usize = 20;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Blob {
    /// The full name: `docker.io/library/busybox`.
    pub repository: String,
    pub digest: String,
    pub size: u64,
}

fn path(layers: &Layers, diff_id: &str) -> PathBuf {
    layers.diff(diff_id).with_file_name("verified-blobs.json")
}

/// The newest one first.
pub(crate) fn known(layers: &Layers, diff_id: &str) -> VecDeque<Blob> {
    let bytes = std::fs::read(path(layers, diff_id)).unwrap_or_default();
    serde_json::from_slice(&bytes).unwrap_or_default()
}

pub(crate) fn remember(layers: &Layers, diff_id: &str, blob: Blob) {
    static WRITING: Mutex<()> = Mutex::new(());
    let _writing = WRITING.lock();
    let mut known = known(layers, diff_id);
    known.retain(|other| other.repository != blob.repository);
    known.push_front(blob);
    known.truncate(LIMIT);
    let path = path(layers, diff_id);
    let written = serde_json::to_vec(&known)
        .map_err(std::io::Error::from)
        .and_then(|bytes| disk::replace_file(&path, &bytes, 0o600, disk::Survives::Crash));
    if let Err(error) = written {
        tracing::debug!(%error, path = %path.display(), "failed to remember a layer's blob");
    }
}
