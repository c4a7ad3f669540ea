//! Shows `volumes` and `containers` of our data root in Docker's, where backup jobs and log shippers read them.
//!
//! They are read-only mounts: `tar` would save only a link, and removing Docker's directory must delete nothing of ours. They
//! are private, because a mount that propagated into them would be writable. They stay while the daemon is stopped, which
//! is when many backups run.

use std::io;
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use parking_lot::Mutex;
use rustix::fs::{CWD, StatVfsMountFlags};
use rustix::mount::{MoveMountFlags, OpenTreeFlags, UnmountFlags};

pub const DOCKERS_ROOT: &str = "/var/lib/docker";

const FOLDERS: [&str; 2] = ["volumes", "containers"];

/// The views that this process has mounted, each with the directory that it shows.
static VIEWS: Mutex<Vec<(PathBuf, PathBuf)>> = Mutex::new(Vec::new());

/// Mounts the views anew, except where Docker has data.
pub fn open(dockers_root: &Path, data_root: &Path) -> io::Result<()> {
    for name in FOLDERS {
        let view = dockers_root.join(name);
        let ours = data_root.join(name);
        unmount(&view)?;
        disk::create_dirs(&ours, 0o701)?;
        // Up to release 0.6.0, a move from Docker has left this link.
        let is_our_link = |to: PathBuf| to == ours || to.ends_with("pontoon/volumes");
        if view.read_link().is_ok_and(is_our_link) && is_same_file(&view, &ours) {
            std::fs::remove_file(&view)?;
        }
        if view.is_symlink() || is_same_file(&view, &ours) || has_dockers_data(&view) {
            continue;
        }
        disk::create_dirs(&view, 0o700)?;
        // Volumes keep the modes that containers see, so nobody else may pass.
        let mode = dockers_root.metadata()?.mode();
        if mode & 0o067 != 0 {
            std::fs::set_permissions(dockers_root, std::fs::Permissions::from_mode(0o710))?;
        }
        // The mounts below `containers` are the containers' file systems.
        mount(&ours, &view, name == "volumes")?;
        VIEWS.lock().push((disk::resolve(&view), ours));
    }
    Ok(())
}

/// Unmounts the views of this data root, so that Docker can have its directory.
pub fn close(dockers_root: &Path, data_root: &Path) -> io::Result<()> {
    for name in FOLDERS {
        let view = dockers_root.join(name);
        if is_same_file(&view, &data_root.join(name)) {
            unmount(&view)?;
        }
    }
    Ok(())
}

/// No engine can use a mount with all these flags for its data.
pub fn is_view(path: &Path) -> bool {
    let ours = StatVfsMountFlags::RDONLY
        | StatVfsMountFlags::NOSUID
        | StatVfsMountFlags::NODEV
        | StatVfsMountFlags::NOEXEC;
    rustix::fs::statvfs(path).is_ok_and(|mount| mount.f_flag.contains(ours))
}

/// Whether a directory of Docker's root has volumes or containers of Docker.
pub(crate) fn has_dockers_data(folder: &Path) -> bool {
    let has_folders =
        |entries: Vec<std::fs::DirEntry>| entries.iter().any(|entry| entry.path().is_dir());
    !is_view(folder) && disk::entries(folder).map_or(true, has_folders)
}

/// The writable path behind one that leads into a view, also through a link.
pub(crate) fn behind(path: &Path) -> Option<PathBuf> {
    let views = VIEWS.lock().clone();
    if views.is_empty() {
        return None;
    }
    let path = disk::resolve(path);
    views.iter().find_map(|(view, ours)| {
        let below = path.strip_prefix(view).ok()?;
        Some(ours.join(below).components().collect())
    })
}

/// Makes the views show what is mounted on a volume's directory now. Without a mount, they must not keep its device busy.
pub(crate) fn follow(volume: &Path, is_mounted: bool) {
    let views = VIEWS.lock().clone();
    for (view, ours) in views {
        let Ok(below) = volume.strip_prefix(ours) else {
            continue;
        };
        let shown = view.join(below);
        let followed = if is_mounted {
            mount(volume, &shown, true)
        } else {
            super::overlay::unmount(&shown)
        };
        if let Err(error) = followed {
            tracing::warn!(path = %shown.display(), %error, "this path does not show the volume's mount as it is");
        }
    }
}

fn is_same_file(a: &Path, b: &Path) -> bool {
    let identity = |path: &Path| path.metadata().ok().map(|file| (file.dev(), file.ino()));
    identity(a).is_some() && identity(a) == identity(b)
}

fn unmount(view: &Path) -> io::Result<()> {
    if !is_view(view) {
        return Ok(());
    }
    match rustix::mount::unmount(view, UnmountFlags::DETACH | UnmountFlags::NOFOLLOW) {
        // It is a directory on a file system with these flags.
        Err(rustix::io::Errno::INVAL) => Ok(()),
        unmounted => Ok(unmounted?),
    }
}

/// The mount is read-only before it has a place.
fn mount(source: &Path, target: &Path, with_submounts: bool) -> io::Result<()> {
    let mut flags = OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC;
    flags.set(OpenTreeFlags::AT_RECURSIVE, with_submounts);
    let tree = rustix::mount::open_tree(CWD, source, flags)?;
    protect(&tree)?;
    let flags = MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH;
    Ok(rustix::mount::move_mount(&tree, "", CWD, target, flags)?)
}

fn protect(tree: &OwnedFd) -> io::Result<()> {
    let attributes = libc::mount_attr {
        attr_set: libc::MOUNT_ATTR_RDONLY
            | libc::MOUNT_ATTR_NOSUID
            | libc::MOUNT_ATTR_NODEV
            | libc::MOUNT_ATTR_NOEXEC,
        attr_clr: 0,
        propagation: libc::MS_PRIVATE,
        userns_fd: 0,
    };
    // SAFETY: the kernel only reads the path and the structure, which outlive the call.
    let result = unsafe {
        libc::syscall(
            libc::SYS_mount_setattr,
            tree.as_raw_fd(),
            c"".as_ptr(),
            libc::AT_EMPTY_PATH | libc::AT_RECURSIVE,
            &raw const attributes,
            size_of_val(&attributes),
        )
    };
    if result < 0 {
        return Err(io::Error::last_os_error());
    }
    Ok(())
}
