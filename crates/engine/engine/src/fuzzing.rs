//! Functions for the fuzz targets only: internals that have no public interface.

use std::io::{self, Read};
use std::path::Path;

use engine_types::{Filters, Result};
use image_name::Reference;

use crate::archive::{compression, tar_split, unpack};
use crate::files::root::Root;
use crate::image::layers::Layers;
use crate::image::load;
use crate::image::reference_filter::ReferenceFilter;
use crate::image::variables::{EXPANSION_LIMIT, expand};
use crate::log::line;
use crate::model::image::ImageFile;
use crate::streams::StdStream;

/// Decompresses a stream, up to `limit` bytes.
pub fn plain(stream: &[u8], limit: u64) -> Option<Vec<u8>> {
    let mut plain = Vec::new();
    let mut reader = compression::reader(stream).ok()?.take(limit);
    reader.read_to_end(&mut plain).ok()?;
    Some(plain)
}

/// Unpacks a layer's tar into the folder `tree`.
pub fn unpack_layer(tar: &[u8], tree: &Path, split: &Path) -> io::Result<()> {
    let options = unpack::Options {
        prefix: Path::new(""),
        whiteouts: true,
        split: Some(tar_split::Writer::create(split)?),
        owner: None,
        keep_folders: false,
    };
    unpack::unpack(tar, &Root::open(tree)?, options).map(drop)
}

/// Restores the layer's tar.
pub fn assemble(split: &Path, tree: &Path) -> io::Result<Vec<u8>> {
    let mut tar = Vec::new();
    tar_split::assemble(split, tree, &mut tar)?;
    Ok(tar)
}

/// `docker load` with layers in the folder `layers`. Returns each image's names, and its layers with whether they are stored.
#[expect(clippy::type_complexity, reason = "one caller")]
pub fn load(tar: &[u8], layers: &Path) -> Result<Vec<(Vec<(String, bool)>, Vec<String>)>> {
    let layers = Layers::open(layers.to_owned())?;
    let found = load::load(&layers, tar, &[])?;
    Ok(found
        .into_iter()
        .map(|image| {
            let file: ImageFile = serde_json::from_str(&image.file).unwrap_or_default();
            let there = |id: String| {
                let has = layers.has(&id);
                (id, has)
            };
            (
                file.rootfs.diff_ids.into_iter().map(there).collect(),
                image.names.iter().map(Reference::tagged).collect(),
            )
        })
        .collect())
}

/// Time, stream, whether the line is complete, and text of a log record.
pub fn log_record(line: &[u8]) -> Option<(&str, StdStream, bool, Vec<u8>)> {
    let line = line::parse(line)?;
    let _ = line.timestamp();
    Some((
        line.time,
        line.stream,
        line.complete,
        line.text.into_owned(),
    ))
}

/// Reads the filters that have a grammar of their own, and the values of `expand` as words of a Dockerfile.
pub fn filter_values(filters: &Filters) {
    let _ = filters.earliest_until(|| jiff::tz::TimeZone::UTC);
    let _ = filters.patterns("name").map(|names| names.accept("web-1"));
    if let Ok(Some(references)) = ReferenceFilter::new(filters.get("reference")) {
        references.matches("me/app:1");
    }
    let variables = [("A".to_owned(), "v1.2".to_owned())].into();
    let mut room = EXPANSION_LIMIT;
    for text in filters.get("expand") {
        let _ = expand(text, &variables, &mut room);
    }
}
