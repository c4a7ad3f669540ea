//! Examines and adds layers that another engine has unpacked.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

use engine_types::{Error, Result};

use crate::archive::{compression, tar_split, unpack};
use crate::error::Doing;
use crate::files::hard_links::HardLinks;
use crate::files::node::Node;
use crate::files::overlay::opaque_attribute;
use crate::files::root::clean;
use crate::files::tree::{Entry, walk};
use crate::image::layers::{Layers, Meta};
use crate::sha256::Hashing;

/// The size and the form of a layer's folder.
#[derive(Clone, Debug, Default)]
pub struct Layer {
    pub folders: u64,
    pub files: u64,
    /// The space that the files take, with each hard link counted once.
    pub file_bytes: u64,
    /// An option of overlayfs that this engine does not mount with, and a file that needs it.
    pub needs_option: Option<(&'static str, PathBuf)>,
}

impl Layer {
    pub fn examine(folder: &Path) -> io::Result<Self> {
        let mut layer = Self::default();
        let mut value = [0; 4096];
        let mut links = HardLinks::default();
        let top = Node::open(rustix::fs::CWD, folder)?;
        walk(&top, Path::new("/"), |&Entry { node, path, .. }| {
            let mut has = |attribute| node.xattr(attribute, &mut value).is_some();
            let mut needs = |option| layer.needs_option = Some((option, path.to_owned()));
            if node.kind().is_dir() {
                if has("trusted.overlay.redirect") {
                    needs("redirect_dir");
                } else if has("user.overlay.opaque") && !has(opaque_attribute()) {
                    needs("userxattr");
                }
                layer.folders += 1;
                return Ok(());
            }
            if has("trusted.overlay.metacopy") {
                needs("metacopy");
            }
            layer.files += 1;
            if links.earlier(node, Path::new("")).is_none() {
                layer.file_bytes += node.stat.st_blocks.unsigned_abs() * 512;
            }
            Ok(())
        })?;
        Ok(layer)
    }
}

/// The source from which a layer's tar can be restored byte for byte.
pub enum LayerTar {
    /// The tar itself, perhaps compressed.
    Whole(File),
    Parts(Box<dyn Iterator<Item = io::Result<TarPart>>>),
}

pub enum TarPart {
    /// Headers and padding.
    Raw(Vec<u8>),
    /// The content of a file of the layer, by its path and size.
    File(PathBuf, u64),
}

pub fn has_layer(data_root: &Path, diff_id: &str) -> bool {
    let name = diff_id.trim_start_matches("sha256:");
    data_root.join("layers").join(name).is_dir()
}

/// The length of a tar once it is decompressed.
pub fn tar_size(tar: File) -> Result<u64> {
    io::copy(&mut compression::reader(tar)?, &mut io::sink()).doing("read a layer's tar")
}

pub(super) fn adopt(
    layers: &Layers,
    diff_id: &str,
    tar: LayerTar,
    fill: impl FnOnce(&Path) -> Result<()>,
) -> Result<()> {
    layers.adopt(diff_id, |files, split| {
        fill(files)?;
        let what = format!("describe layer {diff_id}");
        let tar = match tar {
            LayerTar::Parts(parts) => return write_parts(parts, split).doing(what),
            LayerTar::Whole(tar) => compression::reader(tar)?,
        };
        let mut tar = Hashing::new(tar);
        let found = unpack::describe(&mut tar, split).doing(what)?;
        if !diff_id.ends_with(&tar.hasher.hex()) {
            return Err(Error::system(format!("layer {diff_id} is damaged")));
        }
        Ok(Meta {
            tar_size: found.tar_size,
            content_size: found.content_size,
        })
    })
}

fn write_parts(
    parts: impl Iterator<Item = io::Result<TarPart>>,
    mut split: tar_split::Writer,
) -> io::Result<Meta> {
    let mut meta = Meta {
        tar_size: 0,
        content_size: 0,
    };
    for part in parts {
        match part? {
            TarPart::Raw(bytes) => {
                split.raw(&bytes)?;
                meta.tar_size += bytes.len() as u64;
            }
            TarPart::File(_, 0) => {}
            TarPart::File(path, size) => {
                split.file(&clean(&path).ok_or(io::ErrorKind::InvalidData)?, size)?;
                meta.tar_size += size;
                meta.content_size += size;
            }
        }
    }
    split.finish()?;
    Ok(meta)
}
