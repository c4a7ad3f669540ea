//! Overlay mounts: read-only layers below a writable one.

use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use rustix::fs::{CWD, FileType, Mode, OFlags, Stat, StatVfsMountFlags};
use rustix::mount::{
    FsMountFlags, FsOpenFlags, MountAttrFlags, MountFlags, MoveMountFlags, UnmountFlags,
};

use super::node::Node;
use crate::user_namespace::in_user_namespace;

/// Every change must be in the writable folder as a whole file or a whiteout. With these options, which some kernels have on by
/// default, a renamed folder would be a reference to its old name, and a changed mode a file without content.
///
/// In a user namespace, `userxattr` takes their place. It turns both off, and some kernels refuse
/// it beside `redirect_dir=off`.
const OPTIONS: [(&str, &str); 2] = [("redirect_dir", "off"), ("metacopy", "off")];

/// Mounts the layers `lower` (topmost first, at least one) below the writable `upper` at `target`.
pub(crate) fn mount(lower: &[PathBuf], upper: &Path, work: &Path, target: &Path) -> io::Result<()> {
    mount_layers(
        lower,
        &[("upperdir", upper), ("workdir", work)],
        false,
        target,
    )
}

/// Like [`mount`], but the unmount does not sync the whole disk of `upper`. `work` can be used only once.
pub(crate) fn mount_volatile(
    lower: &[PathBuf],
    upper: &Path,
    work: &Path,
    target: &Path,
) -> io::Result<()> {
    mount_layers(
        lower,
        &[("upperdir", upper), ("workdir", work)],
        true,
        target,
    )
}

/// Fails if overlayfs has fallen back to a read-only mount, as it does when it cannot create its
/// work folder. Such a mount stays read-only when the disk has room again.
pub(crate) fn check_writable(target: &Path) -> io::Result<()> {
    let flags = rustix::fs::statvfs(target)?.f_flag;
    if flags.contains(StatVfsMountFlags::RDONLY) {
        let text = "overlayfs made it a read-only file system: the disk may be full";
        return Err(io::Error::new(io::ErrorKind::ReadOnlyFilesystem, text));
    }
    Ok(())
}

/// Mounts layers (topmost first, at least one) without a writable one.
pub(crate) fn mount_read_only(lower: &[PathBuf], target: &Path) -> io::Result<()> {
    match lower {
        // overlayfs wants two, and a bind mount would show whiteouts. The mount point is empty.
        [layer] => mount_layers(&[layer.clone(), target.to_owned()], &[], false, target),
        layers => mount_layers(layers, &[], false, target),
    }
}

/// `writable`: the option and path of each folder that belongs to the writable layer.
fn mount_layers(
    lower: &[PathBuf],
    writable: &[(&str, &Path)],
    volatile: bool,
    target: &Path,
) -> io::Result<()> {
    // Kernels before 6.5 do not accept one layer at a time, and log an error for each try.
    static NEEDS_OPTIONS: AtomicBool = AtomicBool::new(false);
    if !NEEDS_OPTIONS.load(Ordering::Relaxed) {
        match mount_by_handle(lower, writable, volatile, target) {
            Err(rustix::io::Errno::INVAL | rustix::io::Errno::NOSYS) => {}
            other => return Ok(other?),
        }
    }
    mount_by_options(lower, writable, volatile, target)?;
    NEEDS_OPTIONS.store(true, Ordering::Relaxed);
    Ok(())
}

fn open(folder: &Path) -> rustix::io::Result<OwnedFd> {
    let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
    rustix::fs::open(folder, flags, Mode::empty())
}

fn short_path(folder: &OwnedFd) -> String {
    format!("/proc/self/fd/{}", folder.as_raw_fd())
}

/// Uses the new mount interface, which has no limit on the length of options.
fn mount_by_handle(
    lower: &[PathBuf],
    writable: &[(&str, &Path)],
    volatile: bool,
    target: &Path,
) -> rustix::io::Result<()> {
    let context = rustix::mount::fsopen("overlay", FsOpenFlags::FSOPEN_CLOEXEC)?;
    // runc and systemd read the options of all mounts at each start, so their length counts. Here `upperdir` keeps its
    // path, by which monitoring tools find a container's files. The kernel resolves each path at once, so its descriptor may close.
    for layer in lower {
        rustix::mount::fsconfig_set_string(&context, "lowerdir+", short_path(&open(layer)?))?;
    }
    for (option, path) in writable {
        if *option == "upperdir" {
            rustix::mount::fsconfig_set_string(&context, *option, *path)?;
        } else {
            rustix::mount::fsconfig_set_string(&context, *option, short_path(&open(path)?))?;
        }
    }
    if in_user_namespace() {
        rustix::mount::fsconfig_set_flag(&context, "userxattr")?;
    } else {
        for (option, value) in OPTIONS {
            rustix::mount::fsconfig_set_string(&context, option, value)?;
        }
    }
    if volatile {
        rustix::mount::fsconfig_set_flag(&context, "volatile")?;
    }
    rustix::mount::fsconfig_create(&context)?;
    let mount = rustix::mount::fsmount(
        &context,
        FsMountFlags::FSMOUNT_CLOEXEC,
        MountAttrFlags::empty(),
    )?;
    rustix::mount::move_mount(
        &mount,
        "",
        CWD,
        target,
        MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH,
    )
}

/// Uses the old mount interface, whose options must fit into a page. Paths through descriptors are short.
fn mount_by_options(
    lower: &[PathBuf],
    writable: &[(&str, &Path)],
    volatile: bool,
    target: &Path,
) -> rustix::io::Result<()> {
    let layers: Vec<OwnedFd> = lower
        .iter()
        .map(|path| open(path))
        .collect::<rustix::io::Result<_>>()?;
    let names: Vec<String> = layers.iter().map(short_path).collect();
    let mut options = format!("lowerdir={}", names.join(":"));
    let mut folders = Vec::new();
    for (option, path) in writable {
        let folder = open(path)?;
        options += &format!(",{option}={}", short_path(&folder));
        folders.push(folder);
    }
    if in_user_namespace() {
        options += ",userxattr";
    } else {
        for (option, value) in OPTIONS {
            options += &format!(",{option}={value}");
        }
    }
    if volatile {
        options += ",volatile";
    }
    let options = std::ffi::CString::new(options).map_err(|_| rustix::io::Errno::INVAL)?;
    rustix::mount::mount(
        "overlay",
        target,
        "overlay",
        MountFlags::empty(),
        Some(options.as_c_str()),
    )
}

/// Unmounts everything that is mounted at `target`.
pub(crate) fn unmount(target: &Path) -> io::Result<()> {
    loop {
        match rustix::mount::unmount(target, UnmountFlags::DETACH | UnmountFlags::NOFOLLOW) {
            Ok(()) => {}
            Err(rustix::io::Errno::INVAL | rustix::io::Errno::NOENT) => return Ok(()),
            Err(error) => return Err(error.into()),
        }
    }
}

/// Whether a file of a layer hides that of its name in the layers below.
pub(crate) fn is_whiteout(stat: &Stat) -> bool {
    FileType::from_raw_mode(stat.st_mode).is_char_device() && stat.st_rdev == 0
}

/// Whether a folder of a layer hides the contents of that folder in the layers below.
pub(crate) fn is_opaque(folder: &Node) -> bool {
    folder.kind().is_dir() && folder.xattr(opaque_attribute(), &mut [0; 1]) == Some(b"y")
}

/// Returns the extended attribute that makes a folder opaque.
pub(crate) fn opaque_attribute() -> &'static str {
    if in_user_namespace() {
        "user.overlay.opaque"
    } else {
        "trusted.overlay.opaque"
    }
}
