//! Makes the data root the daemon's own: on its disk, not Docker's, and closed to other users.

use std::fs;
use std::io::{ErrorKind, Read as _};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use engine::dockers_view::{self, DOCKERS_ROOT};
use subprocess::systemctl::{self, MissingMount};
use tracing::{info, warn};

/// Only dockerd creates these. Its `volumes/metadata.db` is no sign: users copy it with volumes.
const DOCKERS_FILES: [&str; 2] = ["network/files/local-kv.db", "buildkit"];
/// Docker's mode. Volumes and layers keep the modes that containers see, set-uid bits included,
/// so nobody else may pass through the root.
const MODE: u32 = 0o710;

/// The daemon deletes what it finds in these folders.
const SCRATCH_FOLDERS: [&str; 3] = ["tmp", "build", "buildkitd"];

/// Waits for the file systems that systemd is about to mount above, at or below the data root, or above the exec root. Fails if
/// systemd has given one up.
pub async fn await_mounts(data_root: &Path, exec_root: &Path) -> Result<()> {
    let data_root = disk::resolve(data_root);
    let volumes = disk::resolve(&data_root.join("volumes"));
    let is_needed = |mount: &MissingMount| {
        let path = &mount.path;
        [&data_root, &volumes, exec_root]
            .iter()
            .any(|own| own.starts_with(path))
            || path.starts_with(&data_root)
    };
    let mut awaited = PathBuf::new();
    loop {
        let missing = match tokio::task::spawn_blocking(systemctl::missing_mounts).await? {
            Ok(missing) => missing,
            Err(error) => {
                warn!(%error, "cannot ask systemd whether the daemon's disks are mounted");
                return Ok(());
            }
        };
        let Some(mount) = missing.into_iter().find(is_needed) else {
            return Ok(());
        };
        let shown = mount.path.display();
        if !mount.is_pending {
            crate::systemd::avoid_start_limit();
            bail!(
                "{shown} is not mounted, so data would go to another disk: mount it, or give it the option noauto in /etc/fstab"
            );
        }
        if mount.path != awaited {
            info!("waiting until {shown} is mounted");
            awaited = mount.path;
        }
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
}

/// Creates the data root, or corrects its owner and mode, and pins it. Changes nothing in one that is Docker's, or that has other
/// files where the daemon would delete them.
pub fn claim(root: &Path) -> Result<()> {
    refuse_dockers(root)?;
    refuse_others_files(root)?;
    for path in [root.to_owned(), root.join("volumes")] {
        if let Ok(target) = path.read_link()
            && !path.exists()
        {
            crate::systemd::avoid_start_limit();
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
        disk::pin_root(root)?;
        disk::pin_folder(&root.join("volumes"))
    };
    close().with_context(|| format!("cannot create {} for root alone", root.display()))
}

fn refuse_others_files(root: &Path) -> Result<()> {
    // Every daemon creates this folder before the others.
    if root.join("network").exists() || engine::offline::database(root).exists() {
        return Ok(());
    }
    for folder in SCRATCH_FOLDERS.map(|name| root.join(name)) {
        let entries =
            disk::entries(&folder).with_context(|| format!("cannot read {}", folder.display()))?;
        if entries
            .iter()
            .any(|entry| entry.file_name() != "lost+found")
        {
            bail!(
                "{} has files that are not Pontoon's, and the daemon would delete them: move them away, or \
                 give the data root a directory of its own. Nothing was changed",
                folder.display()
            );
        }
    }
    Ok(())
}

pub fn is_dockers(root: &Path) -> bool {
    dockers_file(root).is_some()
}

fn dockers_file(root: &Path) -> Option<PathBuf> {
    let mut names = DOCKERS_FILES.to_vec();
    if !engine::has_tool_links(root) {
        names.extend(["image", "overlay2"]);
    }
    names
        .into_iter()
        .map(|name| root.join(name))
        .find(|path| path.exists())
}

/// Shows our volumes and logs in Docker's data root, if this daemon has Docker's socket or its data.
pub fn show_as_dockers(data_root: &Path, has_dockers_socket: bool) -> Result<()> {
    let usual = Path::new(DOCKERS_ROOT);
    let journal = migrate::Journal::load(data_root)?;
    let former = journal.as_ref().and_then(migrate::Journal::dockers_root);
    if has_dockers_socket || former == Some(usual) {
        dockers_view::open(usual, data_root)?;
    } else {
        dockers_view::close(usual, data_root)?;
    }
    // The user may have removed it with Docker.
    if let Some(former) = former.filter(|former| *former != usual && former.exists()) {
        dockers_view::open(former, data_root)?;
    }
    Ok(())
}

/// Both engines keep different things under the same names, and remove what they do not know.
/// Earlier versions did start in Docker's root. Such a root stays usable as long as Docker has
/// neither containers nor a swarm in it.
fn refuse_dockers(root: &Path) -> Result<()> {
    let shown = root.display();
    let in_use = dockers_container(root)?.or_else(|| dockers_swarm(root));
    let Some(sign) = in_use.clone().or_else(|| dockers_file(root)) else {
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
             move Docker's containers (the directories with a hostconfig.json) and its swarm directory out of \
             this one. Nothing was changed"
        );
    }
    warn!(
        "Docker has used the data root {shown} too (it has {sign}): both engines see the same volumes; give Docker another data root before it runs again"
    );
    Ok(())
}

fn dockers_container(root: &Path) -> Result<Option<PathBuf>> {
    let dir = root.join("containers");
    let containers =
        disk::entries(&dir).with_context(|| format!("cannot read {}", dir.display()))?;
    for folder in containers.iter().map(|entry| entry.path()) {
        // Ours have a `config.v2.json` too, for monitoring tools.
        let sign = folder.join("hostconfig.json");
        match sign.try_exists() {
            Ok(true) => return Ok(Some(folder)),
            Err(error) if error.kind() != ErrorKind::NotADirectory => {
                bail!("cannot read {}: {error}", sign.display())
            }
            _ => {}
        }
    }
    Ok(None)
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
