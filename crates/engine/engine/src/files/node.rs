//! One file of an untrusted tree, held by a descriptor.
//!
//! A container can replace a name by a link, a FIFO or a device at any moment. So a name is looked
//! up once, and everything else is done to the file that was found.

use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::os::unix::ffi::{OsStrExt, OsStringExt};

use rustix::fs::{self, AtFlags, FileType, Gid, Mode, OFlags, Stat, Timespec, Timestamps, Uid};
use rustix::io::Errno;

/// An open file of any type, and its status at the time when it was opened.
pub(crate) struct Node {
    fd: OwnedFd,
    pub stat: Stat,
    /// It was opened without `O_PATH`, so all system calls take its descriptor.
    is_open: bool,
}

impl Node {
    pub fn new(fd: OwnedFd) -> io::Result<Self> {
        let stat = fs::fstat(&fd)?;
        Ok(Self {
            fd,
            stat,
            is_open: false,
        })
    }

    /// Opens `name` in `dir` with `O_PATH`: a link is not followed, a FIFO does not block, and no
    /// driver learns that its device was opened.
    pub fn open(dir: impl AsFd, name: impl AsRef<OsStr>) -> io::Result<Self> {
        let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        Self::new(fs::openat(dir, name.as_ref(), flags, Mode::empty())?)
    }

    /// Creates an empty regular file. Returns it twice: for its attributes, and for writing.
    pub fn create_file(dir: impl AsFd, name: &OsStr) -> io::Result<(Self, File)> {
        let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
        let fd = fs::openat(dir, name, flags, Mode::from_raw_mode(0o600))?;
        let node = Self {
            is_open: true,
            ..Self::new(fd.try_clone()?)?
        };
        Ok((node, fd.into()))
    }

    /// Creates a folder, or opens the one that is there.
    pub fn create_folder(dir: impl AsFd, name: &OsStr) -> io::Result<Self> {
        match fs::mkdirat(&dir, name, Mode::from_raw_mode(0o700)) {
            Ok(()) | Err(Errno::EXIST) => Self::open_created(dir, name, FileType::Directory),
            Err(error) => Err(error.into()),
        }
    }

    pub fn create_link(dir: impl AsFd, name: &OsStr, target: &OsStr) -> io::Result<Self> {
        fs::symlinkat(target, &dir, name)?;
        Self::open_created(dir, name, FileType::Symlink)
    }

    /// Creates a device, FIFO or socket.
    pub fn create_special(
        dir: impl AsFd,
        name: &OsStr,
        kind: FileType,
        device: fs::Dev,
    ) -> io::Result<Self> {
        fs::mknodat(&dir, name, kind, Mode::from_raw_mode(0o600), device)?;
        Self::open_created(dir, name, kind)
    }

    /// Opens a file that was just created by a system call that returns no descriptor.
    fn open_created(dir: impl AsFd, name: &OsStr, kind: FileType) -> io::Result<Self> {
        let node = Self::open(dir, name)?;
        if node.kind() != kind || !kind.is_dir() && node.stat.st_nlink > 1 {
            return Err(io::Error::other("it was replaced while it was created"));
        }
        Ok(node)
    }

    pub fn kind(&self) -> FileType {
        FileType::from_raw_mode(self.stat.st_mode)
    }

    pub fn size(&self) -> u64 {
        u64::try_from(self.stat.st_size).unwrap_or(0)
    }

    /// Device and inode.
    pub fn identity(&self) -> (u64, u64) {
        (self.stat.st_dev, self.stat.st_ino)
    }

    /// Opens a regular file for reading, up to the size that it had. So reading ends also if the
    /// file keeps growing, and the files of `/proc`, which have no size, are not read at all.
    pub fn content(&self) -> io::Result<io::Take<File>> {
        if !self.kind().is_file() {
            return Err(io::Error::other("not a regular file"));
        }
        Ok(io::Read::take(File::open(self.proc_path())?, self.size()))
    }

    /// The names in a folder, in the file system's order.
    pub fn names(&self) -> io::Result<Names> {
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
        Names::new(fs::openat(&self.fd, ".", flags, Mode::empty())?)
    }

    pub fn link_target(&self) -> io::Result<OsString> {
        let target = fs::readlinkat(&self.fd, "", Vec::new())?;
        Ok(OsString::from_vec(target.into_bytes()))
    }

    /// Reads an extended attribute. `None` if it is missing, or longer than `buffer`.
    pub fn xattr<'a>(&self, key: &str, buffer: &'a mut [u8]) -> Option<&'a [u8]> {
        let length = fs::getxattr(self.proc_path(), key, &mut *buffer).ok()?;
        Some(&buffer[..length])
    }

    pub fn set_xattr(&self, key: &str, value: &[u8]) -> rustix::io::Result<()> {
        fs::setxattr(self.proc_path(), key, value, fs::XattrFlags::empty())
    }

    /// Sets the owner and then the mode, because a new owner clears the set-uid bit.
    pub fn set_owner_and_mode(&self, (uid, gid): (u32, u32), mode: u32) -> io::Result<()> {
        // For the kernel, -1 means "unchanged".
        let uid = (uid != u32::MAX).then(|| Uid::from_raw(uid));
        let gid = (gid != u32::MAX).then(|| Gid::from_raw(gid));
        match fs::chownat(&self.fd, "", uid, gid, AtFlags::EMPTY_PATH) {
            Err(rustix::io::Errno::INVAL) if crate::user_namespace::in_user_namespace() => {
                let text = "its owner or group has an id that this user namespace does not map";
                return Err(io::Error::new(io::ErrorKind::InvalidInput, text));
            }
            changed => changed?,
        }
        let mode = Mode::from_raw_mode(mode & 0o7777);
        if self.is_open {
            fs::fchmod(&self.fd, mode)?;
        } else if !self.kind().is_symlink() {
            fs::chmod(self.proc_path(), mode)?;
        }
        Ok(())
    }

    /// Sets the times of access and modification, in seconds since 1970.
    pub fn set_times(&self, seconds: i64) -> io::Result<()> {
        let time = Timespec {
            tv_sec: seconds,
            tv_nsec: 0,
        };
        let times = Timestamps {
            last_access: time,
            last_modification: time,
        };
        if self.is_open {
            return Ok(fs::futimens(&self.fd, &times)?);
        }
        let path = self.proc_path();
        Ok(fs::utimensat(fs::CWD, path, &times, AtFlags::empty())?)
    }

    /// A path that leads to this very file, and no further if that is a link. It is for system
    /// calls that take no `O_PATH` descriptor.
    pub fn proc_path(&self) -> String {
        format!("/proc/self/fd/{}", self.fd.as_raw_fd())
    }
}

impl AsFd for Node {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.fd.as_fd()
    }
}

/// The names in a folder, without `.` and `..`.
pub(crate) struct Names(fs::Dir);

impl Names {
    /// `folder` must be open for reading.
    pub fn new(folder: OwnedFd) -> io::Result<Self> {
        Ok(Self(fs::Dir::new(folder)?))
    }

    pub fn folder(&self) -> io::Result<BorrowedFd<'_>> {
        Ok(self.0.fd()?)
    }
}

impl Iterator for Names {
    type Item = io::Result<OsString>;

    fn next(&mut self) -> Option<Self::Item> {
        self.0.find_map(|entry| match entry {
            Ok(entry) => match entry.file_name().to_bytes() {
                b"." | b".." => None,
                name => Some(Ok(OsStr::from_bytes(name).to_owned())),
            },
            Err(error) => Some(Err(error.into())),
        })
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read;
    use std::os::unix::fs::{MetadataExt, symlink};

    use super::*;

    fn attributes(path: &std::path::Path) -> (u32, u32, i64) {
        let file = path.symlink_metadata().unwrap();
        (file.uid(), file.mode() & 0o7777, file.mtime())
    }

    #[lab::test(quick)]
    fn attributes_go_to_the_opened_file_of_each_type_after_its_name_was_replaced() {
        let dir = tempfile::tempdir().unwrap();
        let path = |name: &str| dir.path().join(name);
        std::fs::write(path("other"), "").unwrap();
        let before = attributes(&path("other"));
        let folder = Node::open(fs::CWD, dir.path()).unwrap();
        let name = OsStr::new("name");
        for kind in ["file", "folder", "fifo", "link"] {
            let node = match kind {
                "file" => Node::create_file(&folder, name).map(|(node, _)| node),
                "folder" => Node::create_folder(&folder, name),
                "fifo" => Node::create_special(&folder, name, FileType::Fifo, 0),
                _ => Node::create_link(&folder, name, path("other").as_os_str()),
            };
            let node = node.unwrap();
            disk::rename(&path("name"), &path(kind), disk::Survives::Crash).unwrap();
            symlink(path("other"), path("name")).unwrap();
            node.set_owner_and_mode((7, u32::MAX), 0o4751).unwrap();
            node.set_times(1234).unwrap();
            let _ = node.set_xattr("user.key", b"value");
            let mode = if kind == "link" { 0o777 } else { 0o4751 };
            assert_eq!(attributes(&path(kind)), (7, mode, 1234), "{kind}");
            assert_eq!(attributes(&path("other")), before, "{kind}");
            std::fs::remove_file(path("name")).unwrap();
        }
        let other = Node::open(&folder, "other").unwrap();
        assert_eq!(other.xattr("user.key", &mut [0; 8]), None);
    }

    #[test]
    fn content_is_that_of_the_opened_file_up_to_its_size() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("name");
        std::fs::write(&path, "one").unwrap();
        let node = Node::open(fs::CWD, &path).unwrap();
        std::fs::write(&path, "one two").unwrap();
        std::fs::remove_file(&path).unwrap();
        let fifo = Node::create_special(fs::CWD, path.as_os_str(), FileType::Fifo, 0).unwrap();
        let mut text = String::new();
        node.content().unwrap().read_to_string(&mut text).unwrap();
        assert_eq!(text, "one");
        assert!(fifo.content().is_err());
    }
}
