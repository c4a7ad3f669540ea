//! Generates code from the files in `proto/`.

use std::path::PathBuf;

use tonic_prost_build::{Config, FileDescriptorSet};

const SHARED_NETWORK: &str = ".docker.swarmkit.v1.SharedNetwork";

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
    let mut descriptors = Config::new().load_fds(&files, &[dir])?;
    share_networks(&mut descriptors).ok_or("NetworkAttachment has no network")?;
    // Ordered maps, so that equal objects have equal bytes and iteration is deterministic.
    tonic_prost_build::configure()
        .btree_map(".")
        .extern_path(SHARED_NETWORK, "crate::Shared<Network>")
        .compile_fds(descriptors)?;
    Ok(())
}

/// Gives the network of an attachment a type of its own, because prost can only replace whole types.
fn share_networks(descriptors: &mut FileDescriptorSet) -> Option<()> {
    let file = descriptors
        .file
        .iter_mut()
        .find(|file| file.name() == "objects.proto")?;
    let messages = &mut file.message_type;
    let mut copy = messages.iter().find(|m| m.name() == "Network")?.clone();
    copy.name = Some("SharedNetwork".into());
    messages.push(copy);
    let attachment = messages
        .iter_mut()
        .find(|m| m.name() == "NetworkAttachment")?;
    let field = attachment
        .field
        .iter_mut()
        .find(|f| f.name() == "network")?;
    field.type_name = Some(SHARED_NETWORK.into());
    Some(())
}
