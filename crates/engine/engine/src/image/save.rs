//! `docker save`: writes an archive that is both an OCI layout and a docker-archive, like Docker since 25.0.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;
use std::sync::Arc;

use engine_types::{Error, Result};
use image_name::{Reference, canonical};
use serde_json::{Value, json};

use super::store::Images;
use crate::error::Doing;
use crate::model::image::Image;
use crate::sha256::Hashing;

/// An image to save, and its names in the archive.
pub(crate) struct Selected {
    pub image: Arc<Image>,
    pub names: BTreeSet<String>,
}

/// Selects the images for `docker save a b …`: each image once, with those of the given names that are tags. A repository
/// without a tag stands for all its tags.
pub(crate) fn select(images: &Images, names: &[String]) -> Result<Vec<Selected>> {
    let mut selected: BTreeMap<String, Selected> = BTreeMap::new();
    let tags = |name: &String| match Reference::split(name) {
        Reference {
            repository,
            tag: None,
            digest: None,
        } if !images.tags_of(&repository).is_empty() => images.tags_of(&repository),
        _ => vec![name.clone()],
    };
    for name in &names.iter().flat_map(tags).collect::<Vec<_>>() {
        let image = images.find(name)?;
        let entry = selected
            .entry(image.id.clone())
            .or_insert_with(|| Selected {
                image: image.clone(),
                names: BTreeSet::new(),
            });
        let reference = Reference::split(name);
        if reference.digest.is_none() && images.references(&image.id).contains(&reference.tagged())
        {
            entry.names.insert(reference.tagged());
        }
    }
    Ok(selected.into_values().collect())
}

pub(crate) fn write(images: &Images, selected: &[Selected], out: &mut impl Write) -> Result<()> {
    let mut tar = tar::Builder::new(out);
    let mut manifest = Vec::new();
    let mut index = Vec::new();
    let mut repositories: BTreeMap<String, BTreeMap<String, String>> = BTreeMap::new();
    let mut written = BTreeSet::new();
    for Selected { image, names } in selected {
        let file = image.parsed()?;
        let diff_ids = &file.rootfs.diff_ids;
        for diff_id in diff_ids {
            if written.insert(diff_id.clone()) {
                layer(images, diff_id, &mut tar)?;
            }
        }
        let mut config = header(image.file.len() as u64);
        let created = file.created.as_ref().map(|t| t.timestamp().as_second());
        config.set_mtime(created.and_then(|time| time.try_into().ok()).unwrap_or(0));
        tar.append_data(&mut config, blob_path(&image.id), image.file.as_bytes())
            .doing("write the archive")?;
        let (descriptor, text) = oci_manifest(images, image, diff_ids)?;
        append(
            &mut tar,
            &blob_path(&registry::digest(text.as_bytes())),
            text.as_bytes(),
        )?;
        if names.is_empty() {
            index.push(descriptor.clone());
        }
        for name in names {
            let Reference {
                repository, tag, ..
            } = Reference::split(name);
            let Some(tag) = tag else { continue };
            let mut descriptor = descriptor.clone();
            descriptor["annotations"] = json!({
                "io.containerd.image.name": canonical(name),
                "org.opencontainers.image.ref.name": tag,
            });
            index.push(descriptor);
            let top = diff_ids.last().map_or("", |id| hex_of(id));
            repositories
                .entry(repository)
                .or_default()
                .insert(tag, top.to_owned());
        }
        let layers: Vec<String> = diff_ids.iter().map(|id| blob_path(id)).collect();
        let config = blob_path(&image.id);
        manifest.push(json!({"Config": config, "RepoTags": names, "Layers": layers}));
    }
    let index = json!({
        "schemaVersion": 2,
        "mediaType": "application/vnd.oci.image.index.v1+json",
        "manifests": index,
    });
    append(&mut tar, "index.json", index.to_string().as_bytes())?;
    append(
        &mut tar,
        "oci-layout",
        br#"{"imageLayoutVersion": "1.0.0"}"#,
    )?;
    append(
        &mut tar,
        "manifest.json",
        json!(manifest).to_string().as_bytes(),
    )?;
    if !repositories.is_empty() {
        let text = json!(repositories).to_string();
        append(&mut tar, "repositories", text.as_bytes())?;
    }
    tar.finish().doing("write the archive")
}

/// The image's manifest with uncompressed layers: its descriptor and its text.
pub(crate) fn oci_manifest(
    images: &Images,
    image: &Image,
    diff_ids: &[String],
) -> Result<(Value, String)> {
    let layer = |diff_id: &String| {
        let size = images.layers.meta(diff_id)?.tar_size;
        Ok(descriptor(
            "application/vnd.oci.image.layer.v1.tar",
            diff_id,
            size,
        ))
    };
    let layers = diff_ids.iter().map(layer).collect::<Result<Vec<_>>>()?;
    let size = image.file.len() as u64;
    let kind = "application/vnd.oci.image.manifest.v1+json";
    let manifest = json!({
        "schemaVersion": 2,
        "mediaType": kind,
        "config": descriptor("application/vnd.oci.image.config.v1+json", &image.id, size),
        "layers": layers,
    });
    let text = manifest.to_string();
    Ok((
        descriptor(kind, &registry::digest(text.as_bytes()), text.len() as u64),
        text,
    ))
}

fn descriptor(media_type: &str, digest: &str, size: u64) -> Value {
    json!({"mediaType": media_type, "digest": digest, "size": size})
}

fn layer<W: Write>(images: &Images, diff_id: &str, tar: &mut tar::Builder<W>) -> Result<()> {
    let size = images.layers.meta(diff_id)?.tar_size;
    let mut header = header(size);
    header
        .set_path(blob_path(diff_id))
        .doing("write the archive")?;
    header.set_cksum();
    let out = tar.get_mut();
    out.write_all(header.as_bytes())
        .doing("write the archive")?;
    let mut checked = Hashing::new(out);
    images.layers.write_tar(diff_id, &mut checked)?;
    let got = checked.hasher.hex();
    if got != hex_of(diff_id) || checked.size != size {
        return Err(Error::system(format!(
            "failed to restore the tar of layer {diff_id}: its files have changed on disk, or its tar contained a file twice"
        )));
    }
    let padding = (512 - size % 512) % 512;
    let out = tar.get_mut();
    out.write_all(&[0; 512][..usize::try_from(padding).unwrap_or(0)])
        .doing("write the archive")
}

fn append<W: Write>(tar: &mut tar::Builder<W>, path: &str, bytes: &[u8]) -> Result<()> {
    let mut header = header(bytes.len() as u64);
    tar.append_data(&mut header, path, bytes)
        .doing("write the archive")
}

fn header(size: u64) -> tar::Header {
    let mut header = tar::Header::new_gnu();
    header.set_size(size);
    header.set_mode(0o644);
    header.set_mtime(0);
    header.set_uid(0);
    header.set_gid(0);
    header
}

fn hex_of(id: &str) -> &str {
    id.trim_prefix("sha256:")
}

fn blob_path(digest: &str) -> String {
    format!("blobs/sha256/{}", hex_of(digest))
}
