//! A plugin's folder below `<data-root>/plugins`.
//!
//! ```text
//! <id>/config.json        the record, with the fields of Docker's
//! <id>/rootfs/            the plugin's files, which it may change
//! <id>/blobs/<digest>     its configuration and layers, for `docker plugin push`
//! <id>/propagated-mount/  its volumes
//! <id>/next/              the first three of an upgrade, until they have replaced the old ones
//! ```

use std::os::unix::fs::{DirEntryExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use disk::Survives::PowerCut;
use engine_types::id::is_id;
use engine_types::plugin::Plugin;
use engine_types::{Error, Result, null_default};
use rustix::mount::{MountPropagationFlags, UnmountFlags};
use serde::{Deserialize, Serialize};

use crate::error::Doing;
use crate::files::directory::remove_dir;

const RECORD: &str = "config.json";
const ROOTFS: &str = "rootfs";
const PROPAGATED: &str = "propagated-mount";
const BLOBS: &str = "blobs";
const NEXT: &str = "next";

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct PluginRecord {
    #[serde(rename = "plugin")]
    pub plugin: Plugin,
    /// The digest of the configuration's blob.
    pub config: String,
    /// The digests of the layers' blobs.
    #[serde(deserialize_with = "null_default")]
    pub blobsums: Vec<String>,
    /// Seconds that a call may take, from `docker plugin enable`. 0 for the default.
    pub timeout: u32,
}

impl disk::json::Record for PluginRecord {
    const FORMAT: u32 = 1;
}

/// The folder of a plugin, or one in which a new plugin is put together.
#[derive(Clone, Debug)]
pub struct PluginFolder(pub PathBuf);

impl PluginFolder {
    pub fn new(data_root: &Path, id: &str) -> Self {
        Self(data_root.join("plugins").join(id))
    }

    /// Reads all plugins, after it has finished the upgrades that a crash has interrupted.
    pub fn load_all(data_root: &Path) -> Result<Vec<PluginRecord>> {
        let mut records = Vec::new();
        let entries = disk::entries(&data_root.join("plugins")).doing("list the plugins")?;
        let names = entries
            .iter()
            .flat_map(|entry| entry.file_name().into_string());
        for id in names.filter(|name| is_id(name)) {
            let folder = Self::new(data_root, &id);
            folder.finish_upgrade()?;
            let path = folder.0.join(RECORD);
            let what = format!(
                "read {} (move its directory away to start without this plugin)",
                path.display()
            );
            match disk::json::load::<PluginRecord>(&path).doing(&what)? {
                Some(record) if record.plugin.id == id => records.push(record),
                Some(_) => return Err(Error::system(format!("{what}: it has another id"))),
                None => {
                    tracing::warn!(path = %folder.0.display(), "keeping the files of a plugin without a record: delete them if you do not need them")
                }
            }
        }
        Ok(records)
    }

    pub fn rootfs(&self) -> PathBuf {
        self.0.join(ROOTFS)
    }

    pub fn propagated_mount(&self) -> PathBuf {
        self.0.join(PROPAGATED)
    }

    pub fn blobs(&self) -> PathBuf {
        self.0.join(BLOBS)
    }

    pub fn blob(&self, digest: &str) -> PathBuf {
        self.blobs().join(digest.trim_start_matches("sha256:"))
    }

    pub fn save(&self, record: &PluginRecord) -> Result<()> {
        let saved = disk::json::save(&self.0.join(RECORD), record, PowerCut);
        saved.doing(format!("save plugin {}", record.plugin.name))
    }

    /// Moves a complete folder here.
    pub(crate) fn install(&self, new: &Self) -> Result<()> {
        let what = format!("create {}", self.0.display());
        let parent = self.0.parent().unwrap_or(&self.0);
        disk::create_dirs(parent, 0o700).doing(&what)?;
        disk::sync_file_system(&new.0).doing(&what)?;
        disk::rename(&new.0, &self.0, PowerCut).doing(&what)
    }

    /// Replaces all but the volumes. After a crash, the plugin is the old one or the new one.
    pub(crate) fn upgrade(&self, new: &Self) -> Result<()> {
        self.finish_upgrade()?;
        Self(self.0.join(NEXT)).install(new)?;
        self.finish_upgrade()
    }

    fn finish_upgrade(&self) -> Result<()> {
        let next = self.0.join(NEXT);
        let what = format!("finish the upgrade of {}", self.0.display());
        for part in [ROOTFS, BLOBS, RECORD] {
            if !disk::exists(&next.join(part)).doing(&what)? {
                continue;
            }
            if part != RECORD {
                disk::remove_dir_all(&self.0.join(part)).doing(&what)?;
            }
            disk::rename(&next.join(part), &self.0.join(part), PowerCut).doing(&what)?;
        }
        remove_dir(&next);
        Ok(())
    }

    /// Unmounts all that the plugin has mounted for the host. Containers keep their own mounts, and an administrator's disk stays.
    pub fn unmount(&self) -> Result<()> {
        self.unmount_except(&[ROOTFS, PROPAGATED])
    }

    /// Unmounts everything below the plugin's folder, except an administrator's disk at one of these `parts`.
    fn unmount_except(&self, parts: &[&str]) -> Result<()> {
        let own = disk::resolve(&self.0);
        let mounts = || {
            let mut mounts = disk::mount_points().doing("list the mounts")?;
            mounts.retain(|path| path.starts_with(&own) && *path != own);
            for part in parts {
                let path = own.join(part);
                // A second mount there is the plugin's, and hides the first.
                let count = mounts.iter().filter(|other| **other == path).count();
                if count == 1 && !is_bound_to_itself(&own, part) {
                    mounts.retain(|other| *other != path);
                }
            }
            Ok::<_, Error>(mounts)
        };
        for _ in 0..mounts()?.len() {
            // An outer one takes the inner ones along, whose file server may be gone. It may uncover others.
            let Some(path) = mounts()?.into_iter().min() else {
                break;
            };
            // Otherwise a plugin's recursive bind would take the host's own mounts along.
            let private = MountPropagationFlags::PRIVATE | MountPropagationFlags::REC;
            rustix::mount::mount_change(&path, private)
                .and_then(|()| {
                    rustix::mount::unmount(&path, UnmountFlags::DETACH | UnmountFlags::NOFOLLOW)
                })
                .doing(format!("unmount {}", path.display()))?;
        }
        Ok(())
    }

    /// Removes the plugin. It never enters another file system, and so leaves remote data alone.
    pub(crate) fn remove(&self) -> Result<()> {
        let what = format!("remove {}", self.0.display());
        self.unmount_except(&[])?;
        disk::remove_file(&self.0.join(RECORD), PowerCut).doing(&what)?;
        remove_dir(&self.0);
        Ok(())
    }
}

/// Whether a mount point shows the folder that it covers. The folder's entry still has that one's inode.
fn is_bound_to_itself(folder: &Path, name: &str) -> bool {
    let mut entries = std::fs::read_dir(folder).into_iter().flatten().flatten();
    let covered = entries.find(|entry| entry.file_name() == name);
    match (covered, folder.metadata(), folder.join(name).metadata()) {
        (Some(covered), Ok(folder), Ok(shown)) => {
            shown.dev() == folder.dev() && shown.ino() == covered.ino()
        }
        _ => false,
    }
}

#[test]
fn an_interrupted_upgrade_is_finished_and_keeps_the_volumes() {
    // How many parts the upgrade has replaced before the crash.
    for done in 0..=3 {
        let root = tempfile::tempdir().unwrap();
        let id = "a".repeat(64);
        let folder = PluginFolder::new(root.path(), &id);
        let next = PluginFolder(folder.0.join(NEXT));
        for (version, name) in [(&folder, "old"), (&next, "new")] {
            for part in [version.rootfs(), version.blobs()] {
                std::fs::create_dir_all(part.join(name)).unwrap();
            }
            let mut record = PluginRecord::default();
            record.plugin.id = id.clone();
            record.config = name.into();
            version.save(&record).unwrap();
        }
        std::fs::create_dir_all(folder.propagated_mount().join("data")).unwrap();
        for part in &[ROOTFS, BLOBS, RECORD][..done] {
            let _ = disk::remove_dir_all(&folder.0.join(part));
            disk::rename(&next.0.join(part), &folder.0.join(part), PowerCut).unwrap();
        }

        assert_eq!(
            PluginFolder::load_all(root.path()).unwrap()[0].config,
            "new"
        );
        for part in [folder.rootfs(), folder.blobs()] {
            assert!(part.join("new").exists() && !part.join("old").exists());
        }
        assert!(folder.propagated_mount().join("data").exists() && !next.0.exists());
    }
}
