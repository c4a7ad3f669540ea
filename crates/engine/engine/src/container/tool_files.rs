//! Files of Docker's data root that monitoring tools read. The engine itself reads none of them.
//!
//! ```text
//!   image/overlay2/layerdb/mounts ─► containers     cAdvisor drops a container without this `mount-id`,
//!   overlay2 ─► containers                          and counts `overlay2/MOUNT-ID/diff` and `containers/ID`
//!   containers/ID/mount-id
//!   containers/ID/diff ─► upper
//!   containers/ID/config.v2.json                    Fluent Bit takes the name from here
//! ```

use std::io;
use std::os::unix::fs::{OpenOptionsExt as _, symlink};
use std::path::Path;

use crate::model::record::Record;

const MOUNT_ID: &str = "mount-id";

/// Whether `image` and `overlay2` in this data root are ours, and no sign of Docker.
pub fn has_tool_links(data_root: &Path) -> bool {
    let link = data_root.join("overlay2").read_link();
    link.is_ok_and(|target| target == Path::new("containers"))
}

/// Whether a container's directory is ours, although it has Docker's `config.v2.json`.
pub fn has_tool_files(container: &Path) -> bool {
    container.join(MOUNT_ID).exists()
}

pub(crate) fn link(data_root: &Path) -> io::Result<()> {
    if !has_tool_links(data_root) {
        // This fails in a root that Docker has used too.
        symlink("containers", data_root.join("overlay2"))?;
    }
    let layers = data_root.join("image/overlay2/layerdb");
    if !layers.join("mounts").is_symlink() {
        disk::create_dirs(&layers, 0o700)?;
        symlink("../../../containers", layers.join("mounts"))?;
    }
    Ok(())
}

pub(crate) fn describe_layer(folder: &Path, id: &str) -> io::Result<()> {
    if !folder.join("diff").is_symlink() {
        std::fs::write(folder.join(MOUNT_ID), id)?;
        symlink("upper", folder.join("diff"))?;
    }
    Ok(())
}

pub(crate) fn describe(folder: &Path, id: &str, record: &Record) -> io::Result<()> {
    describe_layer(folder, id)?;
    let config = serde_json::json!({"Image": record.config.image, "Labels": record.config.labels});
    // Readers take the first `"Name"` of the first line.
    let text = format!(
        "{{\"ID\":\"{id}\",\"Name\":\"/{}\",\"Config\":{config}}}\n",
        record.name
    );
    let mut options = std::fs::File::options();
    options.write(true).create(true).truncate(true).mode(0o600);
    io::Write::write_all(
        &mut options.open(folder.join("config.v2.json"))?,
        text.as_bytes(),
    )
}
