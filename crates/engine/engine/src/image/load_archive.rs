//! Reads the archive of `docker load` in one pass. Its manifest may come last, so whatever is large and no JSON is taken for a
//! layer and stored at once. The rest is kept in memory.

use std::collections::BTreeMap;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use engine_types::{Error, Result};

use super::layers::Layers;
use crate::archive::entries::{Item, for_each};
use crate::archive::{compression, unpack};
use crate::files::root::absolute;

/// Limit for manifests and configurations, which are read into memory.
pub(crate) const JSON_LIMIT: u64 = 16 << 20;
/// Limit for all that is kept of one archive.
pub(super) const TOTAL_LIMIT: usize = 128 << 20;
/// Memory for one file besides its name and its content.
const OVERHEAD: usize = 128;
/// A smaller file is kept, whatever it is.
const SMALL: u64 = 4 << 10;
const MAX_LINKS: usize = 40;

pub(super) enum File {
    Bytes(Vec<u8>),
    /// The diff id. An error matters only if a manifest names the file.
    Layer(Result<String>),
    Link(PathBuf),
}

pub(super) struct Files(BTreeMap<PathBuf, File>);

impl Files {
    pub fn read(layers: &Layers, stream: impl Read + Send) -> Result<Self> {
        let mut files = BTreeMap::new();
        let mut memory = 0;
        let read = for_each(compression::reader(stream)?, |path, item| {
            let file = match item {
                Item::Link(target) => File::Link(target),
                Item::File { size, content } => take(layers, &path, size, content)?,
            };
            memory += OVERHEAD + path.as_os_str().len();
            memory += match &file {
                File::Bytes(bytes) => bytes.len(),
                File::Link(target) => target.as_os_str().len(),
                File::Layer(layer) => layer
                    .as_ref()
                    .map_or_else(|error| error.message.len(), String::len),
            };
            if memory > TOTAL_LIMIT {
                return Err(io::Error::other(too_large()));
            }
            files.insert(path, file);
            Ok(())
        });
        read.map_err(|error| unpack::failed("error processing tar file", &error))?;
        Ok(Self(files))
    }

    /// Follows links.
    pub fn get(&self, path: &str) -> Option<&File> {
        let mut file = self.0.get(&absolute(Path::new(path)))?;
        for _ in 0..MAX_LINKS {
            let File::Link(target) = file else {
                return Some(file);
            };
            file = self.0.get(target)?;
        }
        None
    }
}

pub(super) fn too_large() -> Error {
    Error::invalid(format!(
        "the archive's manifests and configurations are larger than {} MiB: load fewer images at once",
        TOTAL_LIMIT >> 20
    ))
}

fn take(
    layers: &Layers,
    path: &Path,
    size: u64,
    content: &mut (dyn Read + Send),
) -> io::Result<File> {
    let mut start = Vec::new();
    content.take(SMALL).read_to_end(&mut start)?;
    // A tar has zeros in its first block, and may begin with a file named `[`.
    let is_json =
        matches!(start.trim_ascii_start().first(), Some(b'{' | b'[')) && !start.contains(&0);
    if is_json && size > JSON_LIMIT {
        let text = format!("the file has {size} bytes, and the limit is {JSON_LIMIT}");
        return Ok(File::Layer(Err(Error::invalid(text))));
    }
    if is_json || size <= SMALL {
        content.read_to_end(&mut start)?;
        return Ok(File::Bytes(start));
    }
    // `docker save` names a layer by its digest.
    let named = format!("sha256:{}", path.file_name().unwrap_or_default().display());
    if registry::is_digest(&named) && layers.has(&named) {
        return Ok(File::Layer(Ok(named)));
    }
    match layers.add(start.as_slice().chain(content), None) {
        Err(error) if disk::is_unwritable(&error) => {
            Err(io::Error::new(io::ErrorKind::StorageFull, error))
        }
        layer => Ok(File::Layer(layer)),
    }
}
