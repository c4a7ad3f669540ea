//! A host's own disk, on which a power cut loses everything that was not synced.

use std::fs::{self, File};
use std::path::PathBuf;

use anyhow::{Context, Result, bail};

use crate::Host;
use crate::run::program;

/// The file is sparse.
const SIZE: u64 = 512 << 20;

impl Host {
    /// Puts the data root on an ext4 file system in a loop device. Call it before the daemon starts.
    pub fn add_disk(&self) -> Result<()> {
        self.add_disk_of(SIZE)
    }

    /// [`Self::add_disk`] with room for that many bytes.
    pub fn add_disk_of(&self, size: u64) -> Result<()> {
        fs::create_dir_all(self.dir().join("data"))?;
        File::create(self.disk())?.set_len(size)?;
        program(&["mkfs.ext4", "-q", &self.disk().to_string_lossy()])?;
        self.mount_disk()
    }

    /// Puts the exec root on a small tmpfs, like a server's `/run`. Call it before the daemon starts.
    pub fn add_run(&self) -> Result<()> {
        let at = self.dir().join("exec");
        fs::create_dir_all(&at)?;
        let at = at.to_string_lossy();
        program(&[
            "mount",
            "--make-shared",
            "-t",
            "tmpfs",
            "-o",
            "size=20m",
            "run",
            &at,
        ])
    }

    pub(crate) fn disk(&self) -> PathBuf {
        self.dir().join("disk")
    }

    /// If this file exists, daemons that start later see it as the kernel's boot id.
    pub(crate) fn boot_id(&self) -> PathBuf {
        self.dir().join("boot_id")
    }

    fn mount_disk(&self) -> Result<()> {
        // ext4 is not to make up for a missing fsync: by its timer, or when a file is renamed.
        let options = "loop,commit=600,noauto_da_alloc,noinit_itable";
        let (disk, at) = (self.disk(), self.dir().join("data"));
        let (disk, at) = (disk.to_string_lossy(), at.to_string_lossy());
        program(&["mount", "--make-shared", "-o", options, &disk, &at])
            .context("cannot mount a loop device")
    }

    /// Copies the blocks that have reached the disk. The host's processes must be stopped.
    pub(crate) fn copy_disk(&self) -> Result<PathBuf> {
        let (disk, copy) = (self.disk(), self.dir().join("disk.copy"));
        let changed = || fs::metadata(&disk)?.modified();
        // A write that was under way would leave a copy of no single moment.
        for _ in 0..20 {
            let before = changed()?;
            program(&["cp", &disk.to_string_lossy(), &copy.to_string_lossy()])?;
            if changed()? == before {
                return Ok(copy);
            }
        }
        bail!("the disk of {} is still being written to", self.name)
    }

    /// Mounts the copy in place of the disk, as after a boot.
    pub(crate) fn boot_from(&self, copy: PathBuf) -> Result<()> {
        disk::rename(&copy, &self.disk(), disk::Survives::Crash)?;
        fs::write(self.boot_id(), fs::read("/proc/sys/kernel/random/uuid")?)?;
        self.mount_disk()
    }
}
