//! The ids under which plugins mount volumes. `Unmount` has to repeat the id, also after a restart of the daemon or the host.
//!
//! ```text
//! containers/<id>/mount-ids/<volume>   the id of the container's last mount of that volume
//! ```

use std::path::{Path, PathBuf};

use disk::Survives;
use engine_types::Result;

use super::names::folder_name;
use crate::error::Doing;

/// One mount of a volume by its plugin.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct PluginMount {
    pub volume: String,
    pub id: String,
}

impl PluginMount {
    /// The key of the lock that is held while the plugin is told to unmount.
    pub fn key(&self) -> PathBuf {
        Path::new(&self.id).join(folder_name(&self.volume))
    }
}

fn folder(data_root: &Path, container: &str) -> PathBuf {
    data_root
        .join("containers")
        .join(container)
        .join("mount-ids")
}

/// Returns a new id. A full disk does not stop the container: only a restart of the daemon would lose the id.
pub(super) fn create(data_root: &Path, container: &str, volume: &str) -> Result<String> {
    let id = engine_types::id::random()?;
    let folder = folder(data_root, container);
    let file = folder.join(folder_name(volume));
    let stored = disk::create_dirs(&folder, 0o700)
        .and_then(|()| disk::replace_file(&file, id.as_bytes(), 0o600, Survives::PowerCut));
    if let Err(error) = stored.doing(format!("write {}", file.display())) {
        tracing::warn!(container, volume, %error, "failed to store the id of a mount");
        // The next daemon would unmount with the id that is still there.
        return Ok(std::fs::read_to_string(file).unwrap_or(id));
    }
    Ok(id)
}

/// Returns the id of a container's last mount. Release 0.6.0 and those before stored none, and sent the container's id.
pub(super) fn load(data_root: &Path, container: &str, volume: &str) -> String {
    let file = folder(data_root, container).join(folder_name(volume));
    std::fs::read_to_string(file).unwrap_or_else(|_| container.to_owned())
}
