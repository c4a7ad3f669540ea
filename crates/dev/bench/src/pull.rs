//! `docker pull` of a gigabyte in many layers from a registry on the same host (Debian's docker-registry).

use std::fs;
use std::io::Write as _;
use std::path::Path;
use std::time::Instant;

use anyhow::{Context as _, Result};
use flate2::{Compression, write::GzEncoder};
use serde_json::json;
use sha2::{Digest as _, Sha256};

use crate::registry;
use crate::world::World;

const LAYERS: u64 = 25;
const FILES: u64 = 320;
const FILE: usize = 128 << 10;
const IMAGE: &str = "127.0.0.1:5000/big";

/// Milliseconds. The registry and its image stay for the next round.
pub fn big(world: &World) -> Result<f64> {
    let dir = world.h1.dir().join("registry");
    if !dir.exists() {
        write_image(&dir).context("cannot write the registry's image")?;
    }
    let registry = registry::serve(&world.h1, &dir)?;
    let began = Instant::now();
    let pulled = world.h1.docker_ok(&format!("pull -q {IMAGE}"));
    let took = began.elapsed();
    drop(registry);
    pulled?;
    world.h1.docker_ok(&format!("rmi {IMAGE}"))?;
    Ok(took.as_secs_f64() * 1000.0)
}

/// Writes the image as docker-registry keeps it on disk: blobs by digest, and files that link a repository to them.
fn write_image(root: &Path) -> Result<()> {
    let v2 = root.join("docker/registry/v2");
    let repository = v2.join("repositories/big");
    let blob = |bytes: &[u8]| -> Result<String> {
        let hex = hex::encode(Sha256::digest(bytes));
        let dir = v2.join("blobs/sha256").join(&hex[..2]).join(&hex);
        fs::create_dir_all(&dir)?;
        fs::write(dir.join("data"), bytes)?;
        Ok(hex)
    };
    let link = |place: String, digest: &str| -> Result<()> {
        let dir = repository.join(place);
        fs::create_dir_all(&dir)?;
        Ok(fs::write(dir.join("link"), format!("sha256:{digest}"))?)
    };
    let (mut layers, mut diff_ids) = (Vec::new(), Vec::new());
    for number in 0..LAYERS {
        let tar = layer(number)?;
        diff_ids.push(format!("sha256:{}", hex::encode(Sha256::digest(&tar))));
        let mut gzip = GzEncoder::new(Vec::new(), Compression::new(6));
        gzip.write_all(&tar)?;
        let gzip = gzip.finish()?;
        let digest = blob(&gzip)?;
        link(format!("_layers/sha256/{digest}"), &digest)?;
        layers.push(json!({
            "mediaType": "application/vnd.docker.image.rootfs.diff.tar.gzip",
            "size": gzip.len(), "digest": format!("sha256:{digest}"),
        }));
    }
    let config = json!({
        "architecture": "amd64", "os": "linux", "config": {"Cmd": ["true"]},
        "rootfs": {"type": "layers", "diff_ids": diff_ids},
    })
    .to_string();
    let digest = blob(config.as_bytes())?;
    link(format!("_layers/sha256/{digest}"), &digest)?;
    let manifest = json!({
        "schemaVersion": 2,
        "mediaType": "application/vnd.docker.distribution.manifest.v2+json",
        "config": {
            "mediaType": "application/vnd.docker.container.image.v1+json",
            "size": config.len(), "digest": format!("sha256:{digest}"),
        },
        "layers": layers,
    });
    let digest = blob(manifest.to_string().as_bytes())?;
    link(format!("_manifests/revisions/sha256/{digest}"), &digest)?;
    link("_manifests/tags/latest/current".into(), &digest)?;
    link(
        format!("_manifests/tags/latest/index/sha256/{digest}"),
        &digest,
    )
}

/// Packs 40 MiB of files that compress to about half, as programs do.
pub fn layer(number: u64) -> Result<Vec<u8>> {
    let mut tar = tar::Builder::new(Vec::new());
    let mut random = number + 1;
    for file in 0..FILES {
        let mut bytes = Vec::with_capacity(FILE);
        while bytes.len() < FILE {
            // xorshift64
            random ^= random << 13;
            random ^= random >> 7;
            random ^= random << 17;
            bytes.extend(random.to_le_bytes());
            bytes.extend([0, 1, 2, 3, 4, 5, 6, 7]);
        }
        let mut header = tar::Header::new_gnu();
        header.set_size(bytes.len() as u64);
        header.set_mode(0o644);
        let path = format!("layer{number}/{}/{file}", file % 16);
        tar.append_data(&mut header, path, bytes.as_slice())?;
    }
    Ok(tar.into_inner()?)
}
