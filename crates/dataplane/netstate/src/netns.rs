//! Creates, names and enters network namespaces.
//!
//! A namespace has a name if it is bind-mounted on a file, as `ip netns` does.

use std::fs;
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::path::{Path, PathBuf};

use rustix::fs::{Mode, OFlags};
use rustix::io::Errno;
use rustix::mount::{MountPropagationFlags, UnmountFlags};
use rustix::thread::{LinkNameSpaceType, UnshareFlags};

use crate::error::Error;

/// The file system type of namespace files, as `statfs` returns it.
const NSFS_MAGIC: i64 = 0x6e73_6673;

/// Runs `f` inside a namespace, on the calling thread. A new thread for each call would take
/// a quarter of a dense host's restart.
pub fn within<T>(ns: BorrowedFd<'_>, f: impl FnOnce() -> T) -> io::Result<T> {
    let home = current()?;
    join(ns)?;
    let _way_back = std::mem::DropGuard::new(home, |home| {
        if let Err(error) = join(home.as_fd()) {
            // Whatever this thread does next would happen in a container's namespace.
            tracing::error!(%error, "cannot return from a network namespace");
            std::process::abort();
        }
    });
    Ok(f())
}

/// Moves the calling thread into a namespace.
#[expect(
    clippy::disallowed_methods,
    reason = "only this crate enters namespaces"
)]
pub fn join(ns: BorrowedFd<'_>) -> io::Result<()> {
    let kind = Some(LinkNameSpaceType::Network);
    let inode = |fd: BorrowedFd<'_>| rustix::fs::fstat(fd).map(|stat| stat.st_ino);
    match rustix::thread::move_into_link_name_space(ns, kind) {
        // Without `CAP_SYS_ADMIN`, the kernel refuses even the namespace that the thread is in.
        Err(Errno::PERM) if inode(ns)? == inode(current()?.as_fd())? => Ok(()),
        joined => Ok(joined?),
    }
}

fn on_thread<T: Send>(f: impl FnOnce() -> io::Result<T> + Send) -> io::Result<T> {
    std::thread::scope(|scope| {
        std::thread::Builder::new()
            .name("netns".into())
            .spawn_scoped(scope, f)?
            .join()
            .unwrap_or_else(|_| Err(io::Error::other("the thread inside the namespace panicked")))
    })
}

/// Moves the calling thread into a namespace for good, and with it all threads that it starts later.
///
/// Meant for a process that lives in one namespace: call it before the process has other threads.
pub fn move_into(netns: &Path) -> Result<(), Error> {
    let failed = |e| Error::new(format!("cannot enter {}", netns.display()), e);
    let fd = open(netns).map_err(failed)?;
    join(fd.as_fd()).map_err(failed)
}

/// Runs `f` inside a namespace, given by its file. Without a [`NetState`](crate::NetState), for processes of our own.
pub fn run_in_netns<T: Send>(netns: &Path, f: impl FnOnce() -> T + Send) -> Result<T, Error> {
    let entered = open(netns).and_then(|ns| on_thread(|| join(ns.as_fd()).map(|()| f())));
    entered.map_err(|e| Error::new(format!("cannot enter {}", netns.display()), e))
}

/// Opens the calling thread's namespace.
pub fn current() -> io::Result<OwnedFd> {
    open("/proc/thread-self/ns/net".as_ref())
}

pub fn open(path: &Path) -> io::Result<OwnedFd> {
    Ok(rustix::fs::open(
        path,
        OFlags::RDONLY | OFlags::CLOEXEC,
        Mode::empty(),
    )?)
}

/// Returns the file of a named namespace. Fails if the name could lead out of the directory.
pub fn file_of(dir: &Path, name: &str) -> Result<PathBuf, Error> {
    if name.is_empty() || name.starts_with('.') || name.contains(['/', '\0']) {
        return Err(Error::new(
            format!("invalid network namespace name {name:?}"),
            "it must be a plain file name",
        ));
    }
    Ok(dir.join(name))
}

/// Whether a namespace is mounted on this file.
pub fn is_namespace(path: &Path) -> bool {
    rustix::fs::statfs(path).is_ok_and(|s| s.f_type == NSFS_MAGIC)
}

/// Makes the directory for named namespaces a shared mount point, as `ip netns` does.
///
/// Unmounting a namespace there then also unmounts it in every copy of the mount table, so that no copy keeps it alive.
pub fn prepare_dir(dir: &Path) -> io::Result<()> {
    if dir.is_empty() {
        return Ok(());
    }
    fs::create_dir_all(dir)?;
    let share = || {
        rustix::mount::mount_change(
            dir,
            MountPropagationFlags::SHARED | MountPropagationFlags::REC,
        )
    };
    match share() {
        // It is not a mount point yet.
        Err(Errno::INVAL) => {
            rustix::mount::mount_bind_recursive(dir, dir)?;
            Ok(share()?)
        }
        done => Ok(done?),
    }
}

/// Runs `f` inside a new namespace, which ends with it if nothing else uses it.
pub fn within_new<T: Send>(f: impl FnOnce() -> io::Result<T> + Send) -> io::Result<T> {
    on_thread(|| {
        // SAFETY: only the network namespace of this short-lived thread changes, not its file descriptor table.
        unsafe { rustix::thread::unshare_unsafe(UnshareFlags::NEWNET)? };
        f()
    })
}

/// Creates a namespace, runs `f` inside, and mounts the namespace on an existing file.
pub fn create<T: Send>(
    path: &Path,
    f: impl FnOnce() -> io::Result<T> + Send,
) -> io::Result<(OwnedFd, T)> {
    within_new(|| {
        let fd = current()?;
        let result = f()?;
        rustix::mount::mount_bind("/proc/thread-self/ns/net", path)?;
        Ok((fd, result))
    })
}

/// Mounts an open namespace on an existing file.
pub fn mount(ns: BorrowedFd<'_>, path: &Path) -> io::Result<()> {
    let source = format!("/proc/thread-self/fd/{}", ns.as_raw_fd());
    Ok(rustix::mount::mount_bind(source, path)?)
}

/// Gives another program's namespace a second file, so that rows can name it. Removing its row leaves it to that program.
pub fn borrow_netns(theirs: &Path, ours: &Path) -> Result<(), Error> {
    let borrow = || {
        if !is_namespace(theirs) {
            return Err(io::Error::other("no namespace is mounted there"));
        }
        fs::File::create_new(ours)?;
        mount(open(theirs)?.as_fd(), ours)
    };
    borrow().map_err(|e| Error::new(format!("cannot use {}", theirs.display()), e))
}

/// Removes all mounts of namespaces on this file, but not the file itself.
pub fn unmount(path: &Path) -> io::Result<()> {
    while is_namespace(path) {
        rustix::mount::unmount(path, UnmountFlags::DETACH)?;
    }
    Ok(())
}
