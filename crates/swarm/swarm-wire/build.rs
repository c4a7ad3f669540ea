//! Generates code from the files in `proto/`, with protox instead of `protoc`.

use std::path::PathBuf;

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let dir = PathBuf::from(std::env::var("CARGO_MANIFEST_DIR")?).join("proto");
    println!("cargo::rerun-if-changed={}", dir.display());
    let files = [
        "ca",
        "control",
        "dispatcher",
        "health",
        "logbroker",
        "raft",
        "resource",
        "snapshot",
        "watch",
    ]
    .map(|name| dir.join(name).with_extension("proto"));
    let descriptors = protox::compile(files, [dir])?;
    // Ordered maps, so that equal objects have equal bytes and iteration is deterministic.
    tonic_prost_build::configure()
        .btree_map(".")
        .compile_fds(descriptors)?;
    Ok(())
}
