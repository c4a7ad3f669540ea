//! The files and folders of a root file system on which the runtime mounts.

use std::path::Path;

use rustix::fs::{self, AtFlags, Mode, OFlags};

use super::root::{Place, Root};

/// Makes real folders of the mount points of the kernel's file systems. The runtime would follow a
/// link there, on the host.
pub(crate) fn system_folders(root: &Root) -> std::io::Result<()> {
    for folder in ["dev", "dev/pts", "dev/shm", "proc", "sys"] {
        remove_unless_folder(&root.place(Path::new(folder), false)?)?;
        root.make_dirs(Path::new(folder))?;
    }
    Ok(())
}

fn remove_unless_folder(place: &Place) -> std::io::Result<()> {
    match fs::unlinkat(&place.dir, &place.name, AtFlags::empty()) {
        Ok(()) | Err(rustix::io::Errno::NOENT | rustix::io::Errno::ISDIR) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

/// Creates the files and folders that Docker's containers have, in place of the image's files and links.
pub(crate) fn mount_points(root: &Path) -> std::io::Result<()> {
    let root = Root::open(root)?;
    system_folders(&root)?;
    root.make_dirs(Path::new("etc"))?;
    for file in [
        // Programs look for this file to detect that they run in a container.
        ".dockerenv",
        "dev/console",
        "etc/hostname",
        "etc/hosts",
        "etc/resolv.conf",
    ] {
        let place = root.place(Path::new(file), false)?;
        remove_unless_folder(&place)?;
        let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
        match fs::openat(&place.dir, &place.name, flags, Mode::from_raw_mode(0o755)) {
            Ok(_) | Err(rustix::io::Errno::EXIST) => {}
            Err(error) => return Err(error.into()),
        }
    }
    // Programs read this file to list mounts.
    let mtab = root.place(Path::new("etc/mtab"), false)?;
    remove_unless_folder(&mtab)?;
    match fs::symlinkat("/proc/mounts", &mtab.dir, &mtab.name) {
        Err(rustix::io::Errno::EXIST) => Ok(()),
        linked => Ok(linked?),
    }
}
