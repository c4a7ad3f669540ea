//! Docker's layers become Pontoon's by hard links, so both engines have all images.

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, BufReader};
use std::os::unix::ffi::OsStringExt as _;

use anyhow::{Context as _, Result};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use engine::offline::{LayerTar, Store, TarPart, has_layer};
use flate2::read::MultiGzDecoder;
use serde::Deserialize;

use crate::docker::{Layer, Tar};
use crate::folders;
use crate::inventory::Inventory;
use crate::request::progress;
use crate::roots::Roots;

pub async fn import(roots: &Roots, moving: &Inventory) -> Result<()> {
    let stores = roots.open_stores()?;
    Store::with(&roots.pontoon, async |store| {
        for (number, image) in (1..).zip(&moving.images) {
            let named = image.named();
            progress(format_args!(
                "image {number}/{} {}",
                moving.images.len(),
                named.name()
            ));
            let is_gone = || format!("{named} has been removed since the plan was made");
            let found = stores.images.get(&image.id).with_context(is_gone)?;
            for layer in found.layers.as_ref().with_context(is_gone)? {
                if !has_layer(&roots.pontoon, &layer.diff_id) {
                    add_layer(store, layer).with_context(|| format!("cannot move {named}"))?;
                }
            }
            store.add_image(&found.config, image.names.iter()).await?;
        }
        Ok(())
    })
    .await
}

fn add_layer(store: &Store, layer: &Layer) -> Result<()> {
    let (Tar::Split(path) | Tar::Blob(path)) = &layer.tar;
    let file = File::open(path).with_context(|| format!("cannot read {}", path.display()))?;
    let Some(files) = &layer.files else {
        return Ok(store.unpack_layer(&layer.diff_id, file)?);
    };
    let tar = match layer.tar {
        Tar::Split(_) => LayerTar::Parts(Box::new(tar_parts(file))),
        Tar::Blob(_) => LayerTar::Whole(file),
    };
    Ok(store.adopt_layer(&layer.diff_id, tar, |to| {
        folders::link(files, to).map_err(engine_types::Error::system)
    })?)
}

/// An entry of Docker's `tar-split.json`.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Entry {
    r#type: u8,
    name: String,
    /// A name that is not UTF-8, in base64.
    name_raw: String,
    size: u64,
    payload: Option<String>,
}

/// Reads Docker's `tar-split.json.gz`.
pub fn tar_parts(file: File) -> impl Iterator<Item = io::Result<TarPart>> {
    const FILE: u8 = 1;
    let json = serde_json::Deserializer::from_reader(BufReader::new(MultiGzDecoder::new(file)));
    json.into_iter().map(|entry| {
        let decode = |text: &str| STANDARD.decode(text).map_err(io::Error::other);
        let entry: Entry = entry?;
        if entry.r#type != FILE {
            return Ok(TarPart::Raw(decode(&entry.payload.unwrap_or_default())?));
        }
        let name = [entry.name.into_bytes(), decode(&entry.name_raw)?].concat();
        Ok(TarPart::File(OsString::from_vec(name).into(), entry.size))
    })
}
