//! Docker's layers become ours by hard links, so both engines keep all images.

use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, BufReader};
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use docker_data::{Layer, Tar};
use engine_types::{Error, Result};
use serde::Deserialize;

use super::folders;
use crate::archive::{compression, tar_split, unpack};
use crate::error::Doing;
use crate::files::root::clean;
use crate::image::layers::{Layers, Meta};

pub fn add_layer(layers: &Layers, layer: &Layer) -> Result<()> {
    let (Tar::Split(path) | Tar::Blob(path)) = &layer.tar;
    let what = || format!("read {}", path.display());
    let stream = File::open(path).doing(what())?;
    let Some(files) = &layer.files else {
        return layers.add(stream, Some(&layer.diff_id)).map(drop);
    };
    layers.adopt(&layer.diff_id, |diff, split| {
        folders::link(files, diff)?;
        let stream = compression::reader(stream)?;
        if let Tar::Split(_) = layer.tar {
            return convert_split(stream, split).doing(what());
        }
        let found = unpack::describe(stream, split).doing(what())?;
        if !layer.diff_id.ends_with(&found.digest) {
            return Err(Error::system(format!(
                "{} is damaged: remove its image from Docker",
                path.display()
            )));
        }
        Ok(Meta {
            tar_size: found.tar_size,
            content_size: found.content_size,
        })
    })
}

/// An entry of Docker's `tar-split.json`.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Entry {
    r#type: u8,
    name: String,
    /// In base64, instead of a name that is not UTF-8.
    name_raw: String,
    size: u64,
    payload: Option<String>,
}

fn convert_split(json: impl io::Read, mut split: tar_split::Writer) -> io::Result<Meta> {
    const FILE: u8 = 1;
    let decode = |text: &str| STANDARD.decode(text).map_err(io::Error::other);
    let mut meta = Meta {
        tar_size: 0,
        content_size: 0,
    };
    for entry in serde_json::Deserializer::from_reader(BufReader::new(json)).into_iter() {
        let entry: Entry = entry?;
        if entry.r#type != FILE {
            let raw = decode(&entry.payload.unwrap_or_default())?;
            split.raw(&raw)?;
            meta.tar_size += raw.len() as u64;
        } else if entry.size > 0 {
            let name = [entry.name.into_bytes(), decode(&entry.name_raw)?].concat();
            let path =
                clean(Path::new(OsStr::from_bytes(&name))).ok_or(io::ErrorKind::InvalidData)?;
            split.file(&path, entry.size)?;
            meta.tar_size += entry.size;
            meta.content_size += entry.size;
        }
    }
    split.finish()?;
    Ok(meta)
}
