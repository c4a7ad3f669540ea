//! Temporary mount points for what containers mount but has no path of its own on the host, or none that stays the same: images,
//! and folders and files in volumes.
//!
//! A container may replace a folder of its volume by a link while another one starts. So the path is looked up once, and what
//! was found is mounted where no container can change anything: `<exec-root>/mounts/<user>/<number>`. That is needed until the
//! new container has its own mounts.

use std::io;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};

use engine_types::{Error, Result};
use rustix::fs::{CWD, FileType, fstat};
use rustix::mount::{MoveMountFlags, OpenTreeFlags, move_mount, open_tree};

use crate::error::Doing;
use crate::files::overlay;
use crate::files::root::Root;
use crate::image::layers::Layers;
use crate::model::mount::ContainerMount;

/// Unmounts everything when it is dropped.
pub(crate) struct Sources {
    dir: PathBuf,
    count: usize,
}

impl Sources {
    /// Replaces the sources of mounts by temporary ones where it is necessary. `user` is a name that nobody else uses now. The
    /// volumes have to be mounted.
    pub fn open(
        exec_root: &Path,
        user: &str,
        layers: &Layers,
        mounts: &mut [ContainerMount],
    ) -> Result<Self> {
        let dir = exec_root.join("mounts").join(user);
        let mut sources = Self { dir, count: 0 };
        clear(&sources.dir);
        for mounted in mounts {
            let mut source = PathBuf::from(&mounted.point.source);
            if mounted.point.r#type == "image" {
                let what = format!("mount image {}", mounted.point.name);
                let lower = layers.stack(&mounted.layers);
                source = sources.place(FileType::Directory).doing(&what)?;
                overlay::mount_read_only(&lower, &source).doing(&what)?;
            }
            if !mounted.subpath.is_empty() {
                let found = Root::open(&source)
                    .and_then(|root| root.open_beneath(Path::new(&mounted.subpath)));
                let found = found.map_err(|error| not_accessible(mounted, &error))?;
                let what = format!("mount {}", mounted.subpath);
                source = sources.clone_tree(&found).doing(what)?;
            }
            mounted.point.source = source.to_string_lossy().into_owned();
        }
        Ok(sources)
    }

    /// Creates the next mount point.
    fn place(&mut self, kind: FileType) -> io::Result<PathBuf> {
        std::fs::create_dir_all(&self.dir)?;
        let path = self.dir.join(self.count.to_string());
        self.count += 1;
        match kind {
            FileType::Directory => std::fs::create_dir(&path)?,
            _ => drop(std::fs::File::create(&path)?),
        }
        Ok(path)
    }

    fn clone_tree(&mut self, found: &OwnedFd) -> io::Result<PathBuf> {
        let target = self.place(FileType::from_raw_mode(fstat(found)?.st_mode))?;
        let flags = OpenTreeFlags::AT_EMPTY_PATH
            | OpenTreeFlags::AT_RECURSIVE
            | OpenTreeFlags::OPEN_TREE_CLONE
            | OpenTreeFlags::OPEN_TREE_CLOEXEC;
        let tree = open_tree(found, "", flags)?;
        let flags = MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH;
        move_mount(&tree, "", CWD, &target, flags)?;
        Ok(target)
    }
}

impl Drop for Sources {
    fn drop(&mut self) {
        clear(&self.dir);
    }
}

/// Removes the mount points that a killed daemon has left.
pub(crate) fn sweep(exec_root: &Path) {
    let users = std::fs::read_dir(exec_root.join("mounts")).into_iter();
    users
        .flatten()
        .flatten()
        .for_each(|user| clear(&user.path()));
}

fn clear(dir: &Path) {
    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
    for entry in entries {
        let path = entry.path();
        // Nothing is removed recursively here: what is mounted belongs to somebody.
        let removed = overlay::unmount(&path).and_then(|()| match entry.file_type()?.is_dir() {
            true => std::fs::remove_dir(&path),
            false => std::fs::remove_file(&path),
        });
        if let Err(error) = removed {
            tracing::warn!(path = %path.display(), %error, "failed to remove a temporary mount point");
        }
    }
    let _ = std::fs::remove_dir(dir);
}

fn not_accessible(mounted: &ContainerMount, error: &io::Error) -> Error {
    let (name, subpath) = (&mounted.point.name, &mounted.subpath);
    match rustix::io::Errno::from_io_error(error) {
        Some(rustix::io::Errno::XDEV) => Error::invalid(format!(
            "path concatenation escapes the base directory, base: {name}, subpath: {subpath}"
        )),
        _ => Error::not_found(format!("cannot access path {name}/{subpath}: {error}")),
    }
}
