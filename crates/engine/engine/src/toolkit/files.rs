//! Unpacks, reads, copies, measures and removes file trees that may be hostile.

use std::path::Path;

use engine_types::{Error, Result};

pub use super::copy::{Destination, Source, make_folder, remove_where};
use crate::archive::chunks::{ChunkReader, Chunks};
use crate::archive::{compression, unpack};
use crate::error::Doing;
pub use crate::files::directory::{TempFolder, remove_dir, set_mode};
pub use crate::files::root::{Root, absolute};
use crate::files::trash;
pub use crate::files::tree::{measure, size};

/// Returns the free bytes of the file system that has `path`.
pub fn free_space(path: &Path) -> Result<u64> {
    let space =
        rustix::fs::statvfs(path).doing(format!("measure the free space of {}", path.display()))?;
    Ok(space.f_bavail.saturating_mul(space.f_frsize))
}

/// Unpacks a tar, compressed or not. `name` names the tar in an error. This function blocks.
pub fn unpack_tar(tar: Chunks, root: &Root, name: &str) -> Result<()> {
    let options = unpack::Options {
        prefix: Path::new(""),
        whiteouts: false,
        split: None,
        owner: None,
        keep_folders: false,
    };
    let reader = compression::reader(ChunkReader::new(tar))?;
    unpack::unpack(reader, root, options)
        .map_err(|error| Error::invalid(format!("failed to read {name}: {error}")))?;
    Ok(())
}

/// Removes a folder of the engine's temporary directory, in the background if the disk has ample space. This function blocks.
pub fn discard(folder: TempFolder) {
    let bytes = size(folder.path());
    trash::delete(vec![folder.keep()], bytes);
}
