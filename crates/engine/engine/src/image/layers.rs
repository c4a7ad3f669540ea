//! Unpacked layers on disk: `layers/<diff id>/{diff,split.zst,meta.json}`. A folder is complete when it gets its name, and never
//! changes then.

use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};

use engine_types::{Error, Result};
use serde::{Deserialize, Serialize};

use crate::archive::chunks::{ChunkWriter, piped};
use crate::archive::{compression, pack, tar_split, unpack};
use crate::error::Doing;
use crate::files::directory::{TempFolder, has_entries, ids_in, remove_dir, set_mode};
use crate::files::root::Root;
use crate::files::trash;
use crate::sha256::{Hashing, Sha256};

/// Docker's limit, so that other engines can run the image, too.
pub(crate) const MAX_LAYERS: usize = 125;
/// Length of a tar without entries.
const EMPTY_TAR: u64 = 1024;

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Meta {
    /// Length of the uncompressed tar.
    pub tar_size: u64,
    /// Size of all files, which `docker images` shows.
    pub content_size: u64,
}

#[derive(Clone, Debug)]
pub(crate) struct Layers {
    dir: PathBuf,
}

impl Layers {
    /// Opens the store, and removes layers that a crash left half unpacked.
    pub fn open(dir: PathBuf) -> Result<Self> {
        disk::create_dirs(&dir, 0o755).doing(format!("create {}", dir.display()))?;
        let entries = std::fs::read_dir(&dir).doing(format!("list {}", dir.display()))?;
        for entry in entries.flatten() {
            if entry.file_name().to_string_lossy().starts_with("tmp-") {
                remove_dir(&entry.path());
            }
        }
        Ok(Self { dir })
    }

    /// The folder with the layer's files. `diff_id` is `sha256:…`.
    pub fn diff(&self, diff_id: &str) -> PathBuf {
        self.folder(diff_id).join("diff")
    }

    /// The folders to mount for an image's layers, topmost first. overlayfs refuses a folder that
    /// is listed twice, so a repeated layer keeps only its topmost place. The files are the same:
    /// that copy hides every file, whiteout and opaque folder of the lower ones.
    pub fn stack(&self, diff_ids: &[String]) -> Vec<PathBuf> {
        let mut seen = std::collections::BTreeSet::new();
        let unique = diff_ids.iter().rev().filter(|id| seen.insert(*id));
        unique.map(|id| self.diff(id)).collect()
    }

    pub fn has(&self, diff_id: &str) -> bool {
        self.folder(diff_id).is_dir()
    }

    pub fn meta(&self, diff_id: &str) -> Result<Meta> {
        let path = self.folder(diff_id).join("meta.json");
        let what = || format!("read {}", path.display());
        let bytes = std::fs::read(&path).doing(what())?;
        serde_json::from_slice(&bytes).doing(what())
    }

    /// Unpacks a layer's tar, compressed or not, and returns its diff id. It is an error if that is not `expected`.
    pub fn add(&self, stream: impl Read + Send, expected: Option<&str>) -> Result<String> {
        self.add_tar(compression::reader(stream)?, expected)
    }

    /// [`Self::add`] for a tar that is not compressed.
    pub fn add_tar(&self, tar: impl Read + Send, expected: Option<&str>) -> Result<String> {
        self.add_checked(expected, |out| {
            io::copy(&mut io::BufReader::with_capacity(128 << 10, tar), out).map(drop)
        })
    }

    /// Adds the layer whose tar `write` writes.
    pub fn add_packed(
        &self,
        write: impl FnOnce(&mut Hashing<&mut ChunkWriter>) -> io::Result<()> + Send,
    ) -> Result<String> {
        self.add_checked(None, write)
    }

    /// Adds the changes in the writable folder of an overlay mount. `None` if there are none.
    /// `upper` is dropped before the sync, so a temporary folder need not reach the disk.
    pub fn add_changes(&self, upper: impl AsRef<Path> + Send) -> Result<Option<String>> {
        if !has_entries(upper.as_ref()) {
            return Ok(None);
        }
        let layer = self.add_packed(move |out| pack::write_layer(upper.as_ref(), out))?;
        Ok((self.meta(&layer)?.tar_size > EMPTY_TAR).then_some(layer))
    }

    /// One thread gets and hashes the tar, while this one writes its files.
    fn add_checked(
        &self,
        expected: Option<&str>,
        write: impl FnOnce(&mut Hashing<&mut ChunkWriter>) -> io::Result<()> + Send,
    ) -> Result<String> {
        let temporary = TempFolder::new(&self.dir, "tmp-").doing("create a layer")?;
        let diff = temporary.path().join("diff");
        std::fs::create_dir(&diff).doing("create a layer")?;
        set_mode(&diff, 0o755)?;
        let split = tar_split::Writer::create(&temporary.path().join("split.zst"))
            .doing("create a layer")?;
        let root = Root::open(&diff).doing("create a layer")?;
        let options = unpack::Options {
            prefix: Path::new(""),
            whiteouts: true,
            split: Some(split),
            owner: None,
            keep_folders: false,
        };
        let mut hasher = Sha256::default();
        let unpacked = piped(
            |out| {
                let mut out = Hashing::new(out);
                let written = write(&mut out);
                hasher = out.hasher;
                written
            },
            |tar| {
                unpack::unpack(tar, &root, options)
                    .map_err(|error| unpack::failed("failed to process the layer's tar", &error))
            },
        )?;
        let diff_id = hasher.digest();
        if let Some(expected) = expected {
            check_diff_id(expected, &diff_id)?;
        }
        let meta = Meta {
            tar_size: unpacked.tar_size,
            content_size: unpacked.content_size,
        };
        self.store(temporary, &diff_id, meta)?;
        Ok(diff_id)
    }

    /// Adds a layer whose files `fill` puts at the path that it gets. It also records how to restore the tar.
    pub fn adopt(
        &self,
        diff_id: &str,
        fill: impl FnOnce(&Path, tar_split::Writer) -> Result<Meta>,
    ) -> Result<()> {
        let temporary = TempFolder::new(&self.dir, "tmp-").doing("create a layer")?;
        let split = tar_split::Writer::create(&temporary.path().join("split.zst"));
        let meta = fill(
            &temporary.path().join("diff"),
            split.doing("create a layer")?,
        )?;
        self.store(temporary, diff_id, meta)
    }

    fn store(&self, temporary: TempFolder, diff_id: &str, meta: Meta) -> Result<()> {
        let meta = serde_json::to_vec(&meta).doing("describe a layer")?;
        std::fs::write(temporary.path().join("meta.json"), meta).doing("describe a layer")?;
        // Sync before the layer gets its name: it must be complete even after a power failure.
        disk::sync_file_system(&self.dir).doing("sync the layer")?;
        let target = self.folder(diff_id);
        match disk::rename(temporary.path(), &target, disk::Survives::PowerCut) {
            Ok(()) => {}
            // The same layer came earlier, or at the same time in another blob.
            Err(error) if error.kind() == io::ErrorKind::DirectoryNotEmpty => {}
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
            Err(error) => return Err(error).doing("store the layer"),
        }
        Ok(())
    }

    /// Writes the layer's tar, byte for byte as it was loaded.
    pub fn write_tar(&self, diff_id: &str, out: &mut impl Write) -> Result<()> {
        let folder = self.folder(diff_id);
        tar_split::assemble(&folder.join("split.zst"), &folder.join("diff"), out)
            .doing(format!("write layer {diff_id}"))
    }

    /// Removes all layers that are not in `keep`. Returns their diff ids. Their files may go [later](trash).
    pub fn sweep(&self, keep: &std::collections::BTreeSet<String>) -> Vec<String> {
        let mut removed = Vec::new();
        let mut folders = Vec::new();
        let mut bytes = 0_u64;
        for name in ids_in(&self.dir) {
            let diff_id = format!("sha256:{name}");
            if keep.contains(&diff_id) {
                continue;
            }
            bytes = bytes.saturating_add(self.meta(&diff_id).map_or(0, |meta| meta.tar_size));
            // Rename first: a crash must not leave half a layer under its name.
            let doomed = self.dir.join(format!(
                "tmp-{}",
                engine_types::id::random().unwrap_or(name)
            ));
            if disk::rename(&self.folder(&diff_id), &doomed, disk::Survives::PowerCut).is_ok() {
                folders.push(doomed);
                removed.push(diff_id);
            }
        }
        trash::delete(folders, bytes);
        removed
    }

    fn folder(&self, diff_id: &str) -> PathBuf {
        self.dir.join(diff_id.trim_prefix("sha256:"))
    }
}

pub(crate) fn check_diff_id(expected: &str, found: &str) -> Result<()> {
    if expected != found {
        return Err(Error::invalid(format!(
            "invalid diffID for layer: expected {expected:?}, got {found:?}"
        )));
    }
    Ok(())
}
