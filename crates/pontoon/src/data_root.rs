//! Makes the data root the daemon's own: not Docker's, and closed to other users.

use std::fs;
use std::io::Read as _;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, bail};
use tracing::warn;

/// Only dockerd creates these. Its `volumes/metadata.db` is no sign: users copy it with volumes.
const DOCKERS_FILES: [&str; 4] = ["network/files/local-kv.db", "image", "overlay2", "buildkit"];
/// Docker's mode. Volumes and layers keep the modes that containers see, set-uid bits included,
/// so nobody else may pass through the root.
const MODE: u32 = 0o710;

/// Creates the data root, or corrects its owner and mode. Changes nothing in one that is Docker's.
pub fn claim(root: &Path) -> Result<()> {
    refuse_dockers(root)?;
    for path in [root.to_owned(), root.join("volumes")] {
        if let Ok(target) = path.read_link()
            && !path.exists()
        {
            bail!(
                "{} is a link to {}, which is missing: mount its disk",
                path.display(),
                target.display()
            );
        }
    }
    let close = || {
        disk::create_dirs(root, 0o711)?;
        let found = root.metadata()?;
        if (found.uid(), found.gid()) != (0, 0) {
            std::os::unix::fs::chown(root, Some(0), Some(0))?;
        }
        if found.mode() & 0o777 & !MODE != 0 {
            fs::set_permissions(root, fs::Permissions::from_mode(MODE))?;
        }
        std::io::Result::Ok(())
    };
    close().with_context(|| format!("cannot create {} for root alone", root.display()))
}

pub fn is_dockers(root: &Path) -> bool {
    DOCKERS_FILES.iter().any(|name| root.join(name).exists())
}

/// Both engines keep different things under the same names, and remove what they do not know.
/// Earlier versions did start in Docker's root. Such a root stays usable as long as Docker has
/// neither containers nor a swarm in it.
fn refuse_dockers(root: &Path) -> Result<()> {
    let shown = root.display();
    let in_use = dockers_container(root).or_else(|| dockers_swarm(root));
    let mut files = DOCKERS_FILES.iter().map(|name| root.join(name));
    let Some(sign) = in_use.clone().or_else(|| files.find(|path| path.exists())) else {
        return Ok(());
    };
    let sign = sign.display();
    if !engine::offline::database(root).exists() {
        bail!(
            "{shown} is Docker's data root (it has {sign}), and Pontoon cannot share it: set another \
             \"data-root\" in daemon.json or with --data-root. Nothing was changed"
        );
    }
    if in_use.is_some() {
        bail!(
            "{shown} is also Docker's data root, and {sign} is Docker's: set another --data-root, or \
             move Docker's containers (the directories with a config.v2.json) and its swarm directory out of \
             this one. Nothing was changed"
        );
    }
    warn!(
        "Docker has used the data root {shown} too (it has {sign}): both engines see the same volumes; give Docker another data root before it runs again"
    );
    Ok(())
}

fn dockers_container(root: &Path) -> Option<PathBuf> {
    let containers = fs::read_dir(root.join("containers")).ok()?.flatten();
    let mut folders = containers.map(|entry| entry.path());
    folders.find(|folder| folder.join("config.v2.json").exists())
}

/// Every node of a swarm has this file. Docker's is a Bolt database.
fn dockers_swarm(root: &Path) -> Option<PathBuf> {
    const BOLT_MAGIC: u32 = 0xed0c_daed;
    let mut header = [0; 20];
    let mut file = fs::File::open(root.join("swarm/worker/tasks.db")).ok()?;
    file.read_exact(&mut header).ok()?;
    header
        .ends_with(&BOLT_MAGIC.to_ne_bytes())
        .then(|| root.join("swarm"))
}
